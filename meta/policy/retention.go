// This file gives recovery points their tiers, and decides which of them expire.

package policy

import (
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// ShorterAfter is the cluster time after which a shorter retention takes effect. Until then a
// mistake, or an intruder's change, can be undone.
const ShorterAfter = 24 * time.Hour

const day = 24 * time.Hour

// Last is the tier that every point belongs to.
const Last = "last"

// tier is a calendar unit, in UTC.
type tier struct {
	name   string
	period time.Duration // its longest duration
	number func(unix int64) int64
}

var tiers = []tier{
	{"hourly", time.Hour, func(unix int64) int64 { return floorDiv(unix, int64(time.Hour)) }},
	{"daily", day, func(unix int64) int64 { return floorDiv(unix, int64(day)) }},
	{"weekly", 7 * day, func(unix int64) int64 { return floorDiv(floorDiv(unix, int64(day))+3, 7) }}, // from Monday
	{"monthly", 31 * day, func(unix int64) int64 {
		t := time.Unix(0, unix).UTC()
		return int64(t.Year())*12 + int64(t.Month())
	}},
	{"yearly", 366 * day, func(unix int64) int64 { return int64(time.Unix(0, unix).UTC().Year()) }},
}

// Tiers returns the names of the tiers, from the shortest to the longest.
func Tiers() []string {
	names := []string{Last}
	for _, t := range tiers {
		names = append(names, t.name)
	}
	return names
}

// tiersFor returns the tiers of a new point. It gets them whether or not the retention uses them, so
// that a retention that is changed later finds points to keep.
func tiersFor(s *pb.PointSeries, nominal, clock int64) []string {
	names := []string{Last}
	for _, t := range tiers {
		if due(s.Tiers[t.name], t.number(nominal), clock, t.period) {
			names = append(names, t.name)
		}
	}
	return names
}

// complete marks a point as complete, and as the latest of its tiers.
func complete(s *pb.PointSeries, point *pb.RecoveryPoint, nominal int64) {
	point.Complete = true
	for _, t := range tiers {
		if !point.Bad && slices.Contains(point.Tiers, t.name) {
			if s.Tiers == nil {
				s.Tiers = map[string]*pb.CalendarSlot{}
			}
			s.Tiers[t.name] = &pb.CalendarSlot{Number: t.number(nominal), ClockNs: point.ClockNs}
		}
	}
}

// vacate lets the next point take the tiers of which a lost or bad point was the latest.
func vacate(s *pb.PointSeries, point *pb.RecoveryPoint) {
	maps.DeleteFunc(s.Tiers, func(_ string, latest *pb.CalendarSlot) bool { return latest.ClockNs == point.ClockNs })
}

// MarkBad records that a point cannot be restored.
func MarkBad(s *pb.PointSeries, point *pb.RecoveryPoint) {
	point.Bad = true
	vacate(s, point)
}

// Find returns the point with a sequence number, or nil.
func Find(s *pb.PointSeries, sequence uint64) *pb.RecoveryPoint {
	for _, point := range s.GetPoints() {
		if point.Sequence == sequence {
			return point
		}
	}
	return nil
}

// Good reports whether a point is complete, and not known to be wrong.
func Good(point *pb.RecoveryPoint) bool { return point.Complete && !point.Bad }

// NewestGood returns the good point with the highest sequence number, or nil.
func NewestGood(s *pb.PointSeries) *pb.RecoveryPoint {
	for _, point := range slices.Backward(s.GetPoints()) {
		if Good(point) {
			return point
		}
	}
	return nil
}

// Retention returns how many snapshots and backups of each tier a policy keeps now.
func Retention(p *pb.ProtectionPolicy, clock int64) (snapshots, backups map[string]uint32) {
	if clock >= p.GetFormer().GetUntilClockNs() {
		return p.Keep, p.KeepBackups
	}
	return longer(p.Keep, p.Former.GetKeep()), longer(p.KeepBackups, p.Former.GetKeepBackups())
}

func longer(a, b map[string]uint32) map[string]uint32 {
	out := map[string]uint32{}
	maps.Copy(out, a)
	for name, n := range b {
		out[name] = max(out[name], n)
	}
	return out
}

// Former returns the retention that still applies when p replaces old, or nil.
func Former(old, p *pb.ProtectionPolicy, clock int64) *pb.FormerRetention {
	if old == nil {
		return nil
	}
	shortens := func(keep, keepBackups map[string]uint32) bool {
		return !maps.Equal(longer(p.Keep, keep), p.Keep) || !maps.Equal(longer(p.KeepBackups, keepBackups), p.KeepBackups)
	}
	keep, keepBackups := Retention(old, clock)
	switch {
	case shortens(old.Keep, old.KeepBackups):
		return &pb.FormerRetention{Keep: keep, KeepBackups: keepBackups, UntilClockNs: clock + int64(ShorterAfter)}
	case shortens(keep, keepBackups): // by an earlier change, whose delay goes on
		return old.Former
	}
	return nil
}

// expired returns the points before the newest good one that neither a tier nor stays keeps, oldest
// first. A bad point takes no good point's place, and is kept as long as it would have been.
func expired(s *pb.PointSeries, keep map[string]uint32, stays ...uint64) (out []*pb.RecoveryPoint) {
	newest := NewestGood(s)
	newer := map[string]uint32{} // good points that each tier has
	for _, point := range slices.Backward(s.GetPoints()) {
		kept := newest == nil || point.Sequence >= newest.Sequence || slices.Contains(stays, point.Sequence)
		for _, name := range point.Tiers {
			kept = kept || point.Complete && newer[name] < keep[name]
			if Good(point) {
				newer[name]++
			}
		}
		if !kept {
			out = append(out, point)
		}
	}
	slices.Reverse(out)
	return out
}

// drilling returns the sequence number of the point that a drill is restoring, or 0.
func drilling(r *pb.Protection) uint64 {
	if r.GetDrill().GetTask() == 0 {
		return 0
	}
	return r.Drilled
}

// ExpiredSnapshots returns the snapshots that the policy no longer needs, oldest first. The snapshot
// of the newest backup stays: the next backup and the next drill compare with it.
func ExpiredSnapshots(p *pb.ProtectionPolicy, r *pb.Protection, clock int64) []*pb.RecoveryPoint {
	keep, _ := Retention(p, clock)
	base := uint64(0)
	if p.Repository == r.Repository {
		base = NewestGood(r.Backups).GetSequence()
	}
	return expired(r.Snapshots, keep, base, drilling(r))
}

// ExpiredBackups returns the backups that the policy no longer needs, oldest first. It keeps all of
// those in a repository that the policy has left.
func ExpiredBackups(p *pb.ProtectionPolicy, r *pb.Protection, clock int64) []*pb.RecoveryPoint {
	if p.Repository != r.Repository {
		return nil
	}
	_, keep := Retention(p, clock)
	return expired(r.Backups, keep, r.Passed, drilling(r))
}
