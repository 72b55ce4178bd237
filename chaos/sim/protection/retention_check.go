// This file judges every removal of a recovery point, without the code under test. Retention never
// removes a point that a tier, a hold or a drill keeps, nor one that is not its own.

package protection

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// knownPoint is a recovery point that the cluster was told is complete.
type knownPoint struct {
	name    string // SUBJECT@ID
	tiers   []string
	clock   int64
	bad     bool
	damaged bool // a survey has made it bad
}

// retentionUntil is a retention, and the cluster time at which it was replaced.
type retentionUntil struct {
	snapshots, backups map[string]uint32
	until              int64
}

// knowledge is what the policy may go by. It is saved and restored with the metadata.
type knowledge struct {
	snapshots, backups []knownPoint    // oldest first
	own                map[string]bool // points that the policy has begun
	retentions         []retentionUntil
	passed             string
	needsFull          bool
	builtOnBad         map[string]bool // backups that were under way when a drill found a mismatch
}

func (k knowledge) clone() knowledge {
	k.snapshots, k.backups, k.retentions = slices.Clone(k.snapshots), slices.Clone(k.backups), slices.Clone(k.retentions)
	k.own, k.builtOnBad = maps.Clone(k.own), maps.Clone(k.builtOnBad)
	return k
}

func (s *site) checkBackup(name string, point *pb.RecoveryPoint) {
	if s.needsFull && !point.Full && !s.builtOnBad[name] {
		s.fail("backup %s is incremental, although a drill has found a mismatch", name)
	}
}

// checkRecord learns the points that have become complete, and judges the snapshots that are gone.
func (s *site) checkRecord(r *pb.Protection) {
	before := s.existing
	s.existing = s.Snapshots(s.volume)
	hasSnapshot := func(name string) bool { return slices.Contains(s.existing, strings.TrimPrefix(name, s.volume+"@")) }
	s.learn(&s.snapshots, policy.Find(r.Snapshots, r.Sequence), false, hasSnapshot)
	if point := policy.Find(r.Backups, r.Sequence); point != nil {
		bad := s.builtOnBad[metarig.StoredName(point)]
		if s.learn(&s.backups, point, bad, s.w.hasBackup) && !bad {
			s.needsFull = false
		}
	}
	base := ""
	for _, k := range s.backups {
		if !k.bad && s.w.hasBackup(k.name) {
			base = k.name
		}
	}
	for _, name := range before {
		if name = s.volume + "@" + name; hasSnapshot(name) {
			continue
		}
		// The base may be gone if it was not the base yet: a newer backup has been lost since.
		newest := base != "" && !slices.ContainsFunc(s.backups, func(k knownPoint) bool { return k.clock > s.clockOf(base) })
		if name == s.volume+"@"+s.held || name == base && newest {
			s.fail("snapshot %s was deleted, although it is held or the base of the next backup", name)
		}
		s.checkRemoval(s.now(), "snapshot", name, s.snapshots, hasSnapshot, func(r retentionUntil) map[string]uint32 { return r.snapshots })
	}
}

func (s *site) clockOf(backup string) int64 {
	return s.backups[slices.IndexFunc(s.backups, func(k knownPoint) bool { return k.name == backup })].clock
}

// learn adds a point that has just become complete. No clock can fill a tier quickly.
func (s *site) learn(known *[]knownPoint, point *pb.RecoveryPoint, bad bool, exists func(string) bool) (isNew bool) {
	if !point.GetComplete() || slices.ContainsFunc(*known, func(k knownPoint) bool { return k.name == metarig.StoredName(point) }) {
		return false
	}
	least := map[string]time.Duration{"hourly": 30 * time.Minute, "daily": 12 * time.Hour, "weekly": 84 * time.Hour, "yearly": 182 * 24 * time.Hour}
	for _, k := range *known {
		for _, tier := range point.Tiers {
			if apart := time.Duration(point.ClockNs - k.clock); !bad && !k.bad && exists(k.name) && slices.Contains(k.tiers, tier) && apart < least[tier] {
				s.fail("%s and %s are both %s, but only %v apart", k.name, point.Name, tier, apart)
			}
		}
	}
	*known = append(*known, knownPoint{metarig.StoredName(point), point.Tiers, point.ClockNs, bad, false})
	return true
}

// moment is what a cluster knew at one time.
type moment struct {
	knowledge
	clock   int64
	drilled string
}

func (s *site) now() moment { return moment{s.knowledge, s.Clock, s.drilled()} }

// checkExpiry judges a worker's decision by the time of its last report, and by the backups that existed
// when it listed them. A repository cannot stop a worker that was frozen since.
func (s *site) checkExpiry(then moment, listed map[string]bool, name string) {
	if !s.w.hasBackup(name) {
		return
	}
	if name == then.passed {
		s.fail("backup %s expires, although it is the last that has passed a drill", name)
	}
	s.checkRemoval(then, "backup", name, then.backups, func(name string) bool { return listed[name] }, func(r retentionUntil) map[string]uint32 { return r.backups })
}

func (s *site) checkRemoval(then moment, kind, name string, known []knownPoint, exists func(string) bool, keep func(retentionUntil) map[string]uint32) {
	s.removed++
	at := slices.IndexFunc(known, func(k knownPoint) bool { return k.name == name })
	newer := slices.DeleteFunc(slices.Clone(known[at+1:]), func(k knownPoint) bool { return k.bad || !exists(k.name) })
	switch {
	case !then.own[name]:
		s.fail("%s %s is removed, although this policy does not know it", kind, name)
	case name == then.drilled:
		s.fail("%s %s is removed while a drill needs it", kind, name)
	case len(newer) == 0:
		s.fail("%s %s is removed, although no newer one is good", kind, name)
	case at < 0: // its run never completed it
		return
	}
	for _, tier := range known[at].tiers {
		count := uint32(len(slices.DeleteFunc(slices.Clone(newer), func(k knownPoint) bool { return !slices.Contains(k.tiers, tier) })))
		for _, r := range then.retentions {
			if then.clock-r.until < int64(24*time.Hour) && count < keep(r)[tier] {
				s.fail("%s %s is removed, although %s=%d and only %d newer ones exist", kind, name, tier, keep(r)[tier], count)
			}
		}
	}
}

// checkRecovery requires that the policy has caught up, and keeps no more than it is told to.
func (s *site) checkRecovery() {
	st := s.Status(s.volume)
	if st.SnapshotOverdue || st.BackupOverdue || st.DrillOverdue || st.Record.NeedsFull || st.Record.Run.Last.Failed || s.removed < 20 {
		s.fail("after %d removals and two quiet days: %v", s.removed, st)
	}
	p := state.PolicyByName(s.KV, "p")
	for _, c := range []struct {
		points []*pb.RecoveryPoint
		keep   map[string]uint32
	}{{st.Record.Snapshots.Points, p.Keep}, {st.Record.Backups.Points, p.KeepBackups}} {
		most := uint32(3) // the newest, and those for the next backup and for drills
		for _, n := range c.keep {
			most += n
		}
		if good := slices.DeleteFunc(c.points, (*pb.RecoveryPoint).GetBad); uint32(len(good)) > most {
			s.fail("%d points are left under the retention %v", len(good), c.keep)
		}
	}
}
