// This file decides when runs, backups and drills are due.

package policy

import (
	"crypto/sha256"
	"encoding/binary"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// spreadAt is the time after --backup-at over which a policy's subjects are spread.
	spreadAt = time.Hour
	// redrill limits how long a failed drill waits for its repetition on a newer backup.
	redrill = 12 * time.Hour
	// grace is added to two intervals before something is overdue.
	grace = time.Minute
)

// Now is one moment on both clocks of the cluster, in nanoseconds.
type Now struct {
	Unix  int64 // the wall clock, which may jump
	Clock int64 // cluster time, which does not, and which stands still while the cluster is down
}

func every(p *pb.ProtectionPolicy) time.Duration { return time.Duration(p.EverySeconds) * time.Second }

func backupEvery(p *pb.ProtectionPolicy) time.Duration {
	return time.Duration(p.BackupEverySeconds) * time.Second
}

func drillEvery(p *pb.ProtectionPolicy) time.Duration {
	return time.Duration(p.DrillEverySeconds) * time.Second
}

// due reports whether something that last happened in slot last happens again in the slot with this
// number. The slot need only differ, so a clock that was set back causes no gap. Half a period must
// have passed, so a clock that jumps causes no burst.
func due(last *pb.CalendarSlot, number, clock int64, period time.Duration) bool {
	if last == nil {
		return true
	}
	passed := time.Duration(clock - last.ClockNs)
	return number != last.Number && passed >= period/2 || passed >= period+period/2
}

// calendar divides wall-clock time into slots, which begin at different times for each subject.
type calendar struct {
	period time.Duration
	at     time.Duration // the time of day that the policy asks for
	spread time.Duration // the subject's delay
}

// calendarOf returns a subject's calendar for one of the policy's intervals. If one interval is a
// multiple of another, each of its slots begins together with one of the other's.
func calendarOf(p *pb.ProtectionPolicy, s *pb.PolicySubject, period time.Duration) calendar {
	sum := sha256.Sum256([]byte(p.Name + "\x00" + Key(s)))
	random := time.Duration(binary.BigEndian.Uint64(sum[:]) >> 1)
	if p.BackupAtSeconds == nil {
		return calendar{period: period, spread: random % period}
	}
	return calendar{period, time.Duration(*p.BackupAtSeconds) * time.Second, random % min(every(p), spreadAt)}
}

// floorDiv rounds towards minus infinity, so that a clock before 1970 has regular slots too.
func floorDiv(a, b int64) int64 {
	if a%b < 0 {
		return a/b - 1
	}
	return a / b
}

func (c calendar) number(unix int64) int64 {
	return floorDiv(unix-int64(c.at+c.spread), int64(c.period))
}

// nominal returns the time for which the current slot was scheduled. Tiers go by it, so that neither
// the spread nor a late start moves a point into the next hour or day.
func (c calendar) nominal(unix int64) int64 { return c.number(unix)*int64(c.period) + int64(c.at) }

func (c calendar) due(last *pb.CalendarSlot, now Now) bool {
	return due(last, c.number(now.Unix), now.Clock, c.period)
}

// advance returns the slot to remember for something that happens now. Something that was not due
// happens on request, and does not move the schedule. The first time counts from the start of its
// slot, so that the second is punctual.
func (c calendar) advance(last *pb.CalendarSlot, now Now) *pb.CalendarSlot {
	if !c.due(last, now) {
		return last
	}
	slot := &pb.CalendarSlot{Number: c.number(now.Unix), ClockNs: now.Clock}
	if last == nil {
		slot.ClockNs -= now.Unix - c.nominal(now.Unix) - int64(c.spread)
	}
	return slot
}

// RunDue reports whether a subject's next run should start, once the previous one has ended. However
// many runs were missed, one is due.
func RunDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) bool {
	if r.GetRun().GetRequested() {
		return true
	}
	if p.Paused || r.Subject.GetMetadata() && !BackupDue(p, r, now) {
		return false
	}
	return calendarOf(p, r.Subject, every(p)).due(r.GetRun().GetSlot(), now)
}

// BackupDue reports whether a run that starts now includes a backup. A backup that fails stays due.
func BackupDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) bool {
	if p.Repository == "" {
		return false
	}
	return r.GetRun().GetRequested() || r.NeedsFull || r.Repository != p.Repository || NewestGood(r.Backups) == nil ||
		calendarOf(p, r.Subject, backupEvery(p)).due(r.BackupSlot, now)
}

// DrillDue returns the backup that a drill should restore now, or nil.
func DrillDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) *pb.RecoveryPoint {
	point, job := Drillable(p, r), r.GetDrill()
	switch {
	case point == nil || job.GetTask() != 0:
		return nil
	case job.GetRequested():
		return point
	case p.Paused || p.DrillEverySeconds == 0:
		return nil
	case calendarOf(p, r.Subject, drillEvery(p)).due(job.GetSlot(), now):
		return point
	case job.GetLast().GetFailed() && point.Sequence > r.Drilled && time.Duration(now.Clock-job.StartedClockNs) >= min(drillEvery(p)/2, redrill):
		return point
	}
	return nil
}

// Drillable returns the newest backup, if it is good and the record still lists its snapshot.
func Drillable(p *pb.ProtectionPolicy, r *pb.Protection) *pb.RecoveryPoint {
	point := NewestGood(r.Backups)
	if point == nil || r.NeedsFull || r.Repository != p.Repository || Find(r.Snapshots, point.Sequence) == nil {
		return nil
	}
	return point
}

// Age returns the age of a point by whichever clock makes it older: the wall clock may have been set
// back, and cluster time omits outages.
func Age(point *pb.RecoveryPoint, now Now) time.Duration {
	return time.Duration(max(now.Unix-point.UnixNs, now.Clock-point.ClockNs, 0))
}

// Overdue reports for a subject's newest good snapshot and backup, which may be nil, and for its last
// successful drill, whether it is more than two intervals old.
func Overdue(p *pb.ProtectionPolicy, r *pb.Protection, snapshot, backup *pb.RecoveryPoint, now Now) (snapshots, backups, drills bool) {
	late := func(point *pb.RecoveryPoint, period time.Duration) bool {
		age := time.Duration(now.Clock - max(r.SinceClockNs, p.ChangedClockNs))
		if point != nil {
			age = Age(point, now)
		}
		return r.Revision > 0 && period > 0 && age > 2*period+grace
	}
	var passed *pb.RecoveryPoint
	if r.Passed > 0 {
		passed = &pb.RecoveryPoint{UnixNs: r.PassedUnixNs, ClockNs: r.PassedClockNs}
	}
	data := !r.Subject.GetMetadata()
	return data && late(snapshot, every(p)), late(backup, backupEvery(p)), data && late(passed, drillEvery(p))
}
