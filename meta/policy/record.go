// This file changes a subject's record as its runs and drills proceed. Each report can be repeated.

package policy

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// maxIncomplete is the number of failed backups that a record remembers in order to remove their
// remains.
const maxIncomplete = 16

// NewRecord returns the record of a subject that has had no run yet.
func NewRecord(policy string, s *pb.PolicySubject, clock int64) *pb.Protection {
	return &pb.Protection{Policy: policy, Subject: s, SinceClockNs: clock, Run: &pb.PolicyJob{}, Drill: &pb.PolicyJob{},
		Snapshots: &pb.PointSeries{}, Backups: &pb.PointSeries{}}
}

// NextName returns the name of the next recovery point. Its date is only for people.
func NextName(r *pb.Protection, now Now) string {
	return fmt.Sprintf("%s-%s-%d", r.Policy, time.Unix(0, now.Unix).UTC().Format("20060102-150405"), r.Sequence+1)
}

// takeSlot moves a subject's schedule on, and counts the slots that had no run.
func takeSlot(p *pb.ProtectionPolicy, r *pb.Protection, now Now) {
	last := r.Run.Slot
	r.Run.Slot, r.Run.Requested, r.Run.StartedClockNs = calendarOf(p, r.Subject, every(p)).advance(last, now), false, now.Clock
	if last != nil && r.Run.Slot != last && last.ClockNs >= p.ChangedClockNs && !r.Subject.Metadata {
		measured := (now.Clock - last.ClockNs + int64(every(p))/2) / int64(every(p))
		r.Missed += uint64(max(0, min(r.Run.Slot.Number-last.Number, measured)-1))
	}
}

// Skip records that a run was due and cannot be made.
func Skip(p *pb.ProtectionPolicy, r *pb.Protection, reason string, now Now) {
	takeSlot(p, r, now)
	r.Missed++
	end(r.Run, &pb.PolicyOutcome{UnixNs: now.Unix, Failed: true, Reason: reason})
}

// Begin records the start of a run. Its snapshot is listed before it exists, so that it expires even
// if the run never reports it.
func Begin(p *pb.ProtectionPolicy, r *pb.Protection, plan *pb.PolicyRun, task uint64, now Now) {
	takeSlot(p, r, now)
	r.Sequence++
	r.Run.Task, r.Current = task, plan
	if plan.Backup && r.Repository != p.Repository { // the backups in the former repository stay there
		r.Repository, r.Backups, r.BackupSlot, r.Passed, r.NeedsFull = p.Repository, &pb.PointSeries{}, nil, 0, false
	}
	if r.Subject.Metadata {
		beginBackup(p, r, nil, now)
		return
	}
	if plan.OnlyForBackup && !plan.Backup { // the run only applies the retention
		r.Missed++
		return
	}
	r.Snapshots.Points = append(r.Snapshots.Points, newPoint(r, plan.Volumes, now))
}

func newPoint(r *pb.Protection, volumes []uint64, now Now) *pb.RecoveryPoint {
	return &pb.RecoveryPoint{Sequence: r.Sequence, Name: r.Current.Name, StoredAs: r.Current.StoredAs, Volumes: volumes, UnixNs: now.Unix, ClockNs: now.Clock}
}

// backupCalendar is the calendar of a subject's backups, even if the policy has just lost its
// repository.
func backupCalendar(p *pb.ProtectionPolicy, r *pb.Protection) calendar {
	return calendarOf(p, r.Subject, cmp.Or(backupEvery(p), every(p)))
}

func beginBackup(p *pb.ProtectionPolicy, r *pb.Protection, volumes []uint64, now Now) {
	point := newPoint(r, volumes, now)
	point.Tiers, point.Full = tiersFor(r.Backups, backupCalendar(p, r).nominal(now.Unix), now.Clock), r.NeedsFull
	r.Backups.Points = append(r.Backups.Points, point)
}

// TookSnapshot records that the current run has taken its snapshot of the volumes at the given time.
func TookSnapshot(p *pb.ProtectionPolicy, r *pb.Protection, volumes []uint64, at Now) {
	point := Find(r.Snapshots, r.Sequence)
	if point == nil || point.Complete {
		return
	}
	nominal := calendarOf(p, r.Subject, every(p)).nominal(at.Unix)
	point.Volumes, point.UnixNs, point.ClockNs = volumes, at.Unix, at.Clock
	if !r.Current.OnlyForBackup {
		point.Tiers = tiersFor(r.Snapshots, nominal, at.Clock)
	}
	complete(r.Snapshots, point, nominal)
	if r.Current.Backup {
		beginBackup(p, r, volumes, at)
	}
}

// BackedUp records that the current run's backup is complete. It reports whether the run has one.
func BackedUp(p *pb.ProtectionPolicy, r *pb.Protection) bool {
	point := Find(r.Backups, r.Sequence)
	if point == nil || point.Complete {
		return point != nil
	}
	c := backupCalendar(p, r)
	complete(r.Backups, point, c.nominal(point.UnixNs))
	r.BackupSlot = c.advance(r.BackupSlot, Now{point.UnixNs, point.ClockNs})
	r.NeedsFull = r.NeedsFull && (!point.Full || point.Bad)
	return true
}

// Drop removes a point from its series. If it has not expired but was lost, the next point takes its
// tiers.
func Drop(s *pb.PointSeries, sequence uint64, lost bool) {
	if point := Find(s, sequence); point != nil && point.Complete && lost {
		vacate(s, point)
	}
	s.Points = slices.DeleteFunc(s.Points, func(point *pb.RecoveryPoint) bool { return point.Sequence == sequence })
}

// EndRun records how the current run has ended.
func EndRun(r *pb.Protection, o *pb.PolicyOutcome) {
	end(r.Run, o)
	r.Current = nil
	incomplete := slices.DeleteFunc(slices.Clone(r.Backups.Points), (*pb.RecoveryPoint).GetComplete)
	for _, point := range incomplete[:max(0, len(incomplete)-maxIncomplete)] {
		Drop(r.Backups, point.Sequence, false)
	}
}

func end(job *pb.PolicyJob, o *pb.PolicyOutcome) {
	job.Task, job.Last = 0, o
	job.Ended++
}

// BeginDrill records the start of a drill of the backup with this sequence number.
func BeginDrill(p *pb.ProtectionPolicy, r *pb.Protection, sequence, task uint64, now Now) {
	if p.DrillEverySeconds > 0 {
		r.Drill.Slot = calendarOf(p, r.Subject, drillEvery(p)).advance(r.Drill.Slot, now)
	}
	r.Drill.Task, r.Drill.Requested, r.Drill.StartedClockNs, r.Drilled = task, false, now.Clock, sequence
}

// EndDrill records a drill's outcome. After a mismatch the later backups are bad too, including one
// that is being made, because they build on the wrong one. A run with a full backup is then due at
// once.
func EndDrill(r *pb.Protection, o *pb.PolicyOutcome, now Now) {
	point := Find(r.Backups, r.Drilled)
	o.Point = point.GetName()
	end(r.Drill, o)
	switch {
	case !o.Failed && point != nil:
		r.Passed, r.PassedUnixNs, r.PassedClockNs = r.Drilled, now.Unix, now.Clock
	case o.Mismatch:
		for _, later := range r.Backups.Points {
			if later.Sequence >= r.Drilled {
				MarkBad(r.Backups, later)
			}
		}
		if r.Passed == r.Drilled {
			r.Passed = 0
		}
		r.NeedsFull, r.Run.Slot = true, nil
	}
}
