// This file starts the tasks of policies, and records what they achieve. A task's start and end
// change its subject's record in the same entry, so the two always agree.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// policyTaskKey holds the key of the record that an unfinished task belongs to.
func policyTaskKey(id uint64) []byte { return key(tMeta, "policy-task/", id) }

func (a *apply) policyNow() policy.Now { return policy.Now{Unix: a.now, Clock: a.clock} }

func (a *apply) protectionOfTask(id uint64) *pb.Protection {
	if k := a.kv.Get(policyTaskKey(id)); k != nil {
		return one[pb.Protection](a.kv, k)
	}
	return nil
}

// schedulePolicy returns the task that it has started, if any.
func (a *apply) schedulePolicy(op *pb.SchedulePolicy) (*pb.Task, error) {
	p := PolicyByName(a.kv, op.Policy)
	if p == nil || op.Subject == nil || p.Revision != op.PolicyRevision || a.protection(p.Name, op.Subject).Revision != op.Revision {
		return nil, status.Errorf(status.Conflict, "policy %s or one of its records has changed since the leader read it", op.Policy)
	}
	if TasksPaused(a.kv) {
		return nil, status.Errorf(status.Conflict, "policy %s is paused: %s", p.Name, pausedReason)
	}
	if t := TaskByID(a.kv, op.Replaces); !TaskEnded(t) {
		a.endTask(t, taskCancelled, cmp.Or(op.Reason, t.Reason))
	}
	switch r := a.protection(p.Name, op.Subject); op.Action {
	case pb.SchedulePolicy_RUN:
		err := a.startRun(p, r, op)
		return TaskByID(a.kv, r.Run.Task), err
	case pb.SchedulePolicy_DRILL:
		err := a.startDrill(p, r, op)
		return TaskByID(a.kv, r.Drill.Task), err
	case pb.SchedulePolicy_VERIFY:
		if FormatOf(a.kv) >= SurveyFormat {
			err := a.startVerify(p, r, op)
			return TaskByID(a.kv, r.Verify.GetTask()), err
		}
	case pb.SchedulePolicy_FOLLOW, pb.SchedulePolicy_EXPIRE, pb.SchedulePolicy_RETIRE:
		if FormatOf(a.kv) >= StandbyFormat {
			return a.scheduleStandby(p, r, op)
		}
	case pb.SchedulePolicy_FORGET:
		a.forgetProtection(r)
		return nil, nil
	}
	return nil, status.Errorf(status.Unsupported, "unknown action %d for policy %s", op.Action, p.Name)
}

func (a *apply) startRun(p *pb.ProtectionPolicy, r *pb.Protection, op *pb.SchedulePolicy) error {
	if r.Run.Task != 0 {
		return status.Errorf(status.Conflict, "task %d of policy %s has not ended", r.Run.Task, p.Name)
	}
	a.dropLostSnapshots(r)
	if r.Retired = false; op.Task == nil || op.Run == nil {
		policy.Skip(p, r, op.Reason, a.policyNow())
	} else {
		id, err := a.startPolicyTask(r, op.Task)
		if err != nil {
			return err
		}
		policy.Begin(p, r, op.Run, id, a.policyNow())
	}
	a.putProtection(r)
	return nil
}

func (a *apply) startDrill(p *pb.ProtectionPolicy, r *pb.Protection, op *pb.SchedulePolicy) error {
	if t := drillOf(a.kv, p.Tenant); t != nil {
		return status.Errorf(status.Conflict, "the drill in task %d has not ended", t.Id)
	}
	if op.Task == nil {
		policy.BeginDrill(p, r, op.Point, 0, a.policyNow())
		policy.EndDrill(r, &pb.PolicyOutcome{UnixNs: a.now, Failed: true, Reason: op.Reason}, a.policyNow())
	} else {
		id, err := a.startPolicyTask(r, op.Task)
		if err != nil {
			return err
		}
		a.kv.Set(drillKey(DrillSlot(a.kv, p.Tenant)), put64(id))
		policy.BeginDrill(p, r, op.Point, id, a.policyNow())
	}
	a.putProtection(r)
	return nil
}

func (a *apply) startPolicyTask(r *pb.Protection, spec *pb.Task) (uint64, error) {
	t, err := a.startTask(spec)
	if err != nil {
		return 0, err
	}
	a.kv.Set(policyTaskKey(t.Id), protectionKey(r.Policy, r.Subject))
	return t.Id, nil
}

// forgetProtection cancels a record's tasks and removes it. Its recovery points stay.
func (a *apply) forgetProtection(r *pb.Protection) {
	for _, id := range []uint64{r.Run.Task, r.Drill.Task, r.Verify.GetTask()} {
		if t := TaskByID(a.kv, id); !TaskEnded(t) {
			a.endTask(t, taskCancelled, "")
		}
	}
	a.kv.Delete(protectionKey(r.Policy, r.Subject))
}

// policyTaskEnded records the outcome of a task that has just ended, if it is a policy's.
func (a *apply) policyTaskEnded(t *pb.Task) {
	r := a.protectionOfTask(t.Id)
	if r == nil {
		return
	}
	a.kv.Delete(policyTaskKey(t.Id))
	o := &pb.PolicyOutcome{Task: t.Id, UnixNs: a.now, Failed: t.State != taskDone, Reason: t.Reason}
	if t.Id == r.Drill.Task {
		a.kv.Delete(drillKey(DrillSlot(a.kv, t.Tenant)))
		o.Mismatch = t.State == taskFailed && status.Kind(t.Status) == status.Corrupt
		policy.EndDrill(r, o, a.policyNow())
	} else if t.Id == r.Verify.GetTask() {
		policy.EndVerify(r, o)
	} else {
		policy.EndRun(r, o)
	}
	a.putProtection(r)
}

// abandonRun ends a policy's task that was under way when a metadata backup was made. It may have
// finished since, so resuming it could pass the backup that it made then off as a new one. That
// backup is forgotten, like all later ones, and never expires.
func (a *apply) abandonRun(t *pb.Task) {
	if r := a.protectionOfTask(t.Id); r != nil && r.Run.Task == t.Id {
		if point := policy.Find(r.Backups, r.Sequence); point != nil && !point.Complete {
			policy.Drop(r.Backups, r.Sequence, false)
			a.putProtection(r)
		}
	}
	a.endTask(t, taskCancelled, "the metadata was restored from a backup that was made while it ran")
}

// reportRun returns the record as it is afterwards. From that the worker learns which points have
// expired.
func (a *apply) reportRun(task uint64, op *pb.ReportRun) (*pb.Result, error) {
	r := a.protectionOfTask(task)
	if r != nil && r.Drill.Task == task {
		return a.reportDrill(r, op.DamagedBackups), nil
	}
	if r != nil && r.Verify.GetTask() == task {
		return &pb.Result{Protection: r}, nil
	}
	if r == nil || r.Run.Task != task {
		return nil, status.Errorf(status.Fenced, "task %d is not an unfinished run of a policy", task)
	}
	p := PolicyByName(a.kv, r.Policy)
	if len(op.SnapshotOf) > 0 {
		if err := a.takeSnapshotReport(p, r, op.SnapshotOf); err != nil {
			return nil, err
		}
	}
	if op.BackedUp && !policy.BackedUp(p, r) {
		return nil, status.Errorf(status.Invalid, "task %d reports a backup that it was not to make", task)
	}
	a.backupsReported(r, op)
	expired := policy.ExpiredBackups(p, r, a.clock)
	for _, sequence := range op.GoneBackups {
		policy.Drop(r.Backups, sequence, !slices.Contains(expired, policy.Find(r.Backups, sequence)))
	}
	return a.expireSnapshots(p, r, op.ExpireSnapshots), nil
}

// expireSnapshots deletes those of the given points that have expired, stores the record, and answers the report.
func (a *apply) expireSnapshots(p *pb.ProtectionPolicy, r *pb.Protection, sequences []uint64) *pb.Result {
	a.dropLostSnapshots(r)
	for _, point := range policy.ExpiredSnapshots(p, r, a.clock) {
		if slices.Contains(sequences, point.Sequence) && a.deletePoint(r, point) {
			policy.Drop(r.Snapshots, point.Sequence, false)
		}
	}
	a.putProtection(r)
	if p.Former.GetUntilClockNs() <= a.clock {
		p.Former = nil
	}
	return &pb.Result{Protection: r, Policy: p}
}

// reportDrill marks backups as bad. The retention keeps them for as long as it would have, because
// the next backup may write their damaged objects again.
func (a *apply) reportDrill(r *pb.Protection, damaged []uint64) *pb.Result {
	for _, sequence := range damaged {
		if point := policy.Find(r.Backups, sequence); point != nil {
			policy.MarkBad(r.Backups, point)
		}
	}
	a.putProtection(r)
	return &pb.Result{Protection: r}
}

// takeSnapshotReport believes only in a snapshot that exists.
func (a *apply) takeSnapshotReport(p *pb.ProtectionPolicy, r *pb.Protection, volumes []uint64) error {
	var l *pb.Layer
	for _, id := range volumes {
		if l = PolicySnapshot(VolumeByID(a.kv, id), p.Name, r.Current.Name); l == nil {
			return status.Errorf(status.NotFound, "snapshot %s was deleted before its run had ended", r.Current.Name)
		}
	}
	if v := VolumeByID(a.kv, r.Subject.VolumeId); v != nil { // it may have been renamed while the task was queued
		r.Current.StoredAs = v.Name
	}
	since := min(max(0, a.now-l.CreatedUnixNs), a.clock-r.Run.StartedClockNs) // the wall clock may have jumped meanwhile
	policy.TookSnapshot(p, r, volumes, policy.Now{Unix: l.CreatedUnixNs, Clock: a.clock - since})
	a.leaveOutDisks(p, r)
	return nil
}

// PolicySnapshot returns a volume's snapshot of a name if the policy owns it, or nil. v may be nil.
func PolicySnapshot(v *pb.Volume, policyName, name string) *pb.Layer {
	if v == nil {
		return nil
	}
	if l := snapshot(v, name); l != nil && l.Owner == policy.Owner(policyName) {
		return l
	}
	return nil
}

// VolumeCache returns a VolumeByID that reads each volume once, and none of those in known.
func VolumeCache(kv KV, known ...*pb.Volume) func(id uint64) *pb.Volume {
	volumes := map[uint64]*pb.Volume{}
	for _, v := range known {
		volumes[v.Id] = v
	}
	return func(id uint64) *pb.Volume {
		if _, read := volumes[id]; !read {
			volumes[id] = VolumeByID(kv, id)
		}
		return volumes[id]
	}
}

// LacksPart reports whether a policy's snapshot has lost a part that a rollback needs: that of any
// volume but a disc.
func LacksPart(kv KV, r *pb.Protection, point *pb.RecoveryPoint, volume func(id uint64) *pb.Volume) bool {
	return slices.ContainsFunc(point.Volumes, func(id uint64) bool {
		if PolicySnapshot(volume(id), r.Policy, point.Name) != nil {
			return false
		}
		snap := one[pb.VMSnapshot](kv, key(tVMSnapshot, VMByName(kv, r.Subject.Vm).GetId(), point.Name))
		return !slices.ContainsFunc(snap.GetVolumes(), func(m *pb.VMVolume) bool { return m.VolumeId == id && snap.Vm.Roles[m.Name] == RoleCDROM })
	})
}

// dropLostSnapshots forgets the snapshots that a user has deleted and those that were never taken, so
// that they take no other's place in a tier. One that has lost only some parts is bad, and expires.
func (a *apply) dropLostSnapshots(r *pb.Protection) {
	volume := VolumeCache(a.kv)
	for _, point := range slices.Clone(r.Snapshots.Points) {
		exists := slices.ContainsFunc(point.Volumes, func(id uint64) bool { return PolicySnapshot(volume(id), r.Policy, point.Name) != nil })
		if expected := r.Run.Task != 0 && point.Sequence == r.Sequence && !point.Complete; !exists && !expected {
			policy.Drop(r.Snapshots, point.Sequence, true)
		} else if policy.Good(point) && LacksPart(a.kv, r, point, volume) {
			policy.MarkBad(r.Snapshots, point)
		}
	}
}

// deletePoint deletes a snapshot on all of its volumes, or on none if one has a hold or a clone. A
// deleted volume keeps its part until it is purged or undeleted. gone reports that no part is left.
func (a *apply) deletePoint(r *pb.Protection, point *pb.RecoveryPoint) (gone bool) {
	gone = true
	err := a.atomically(func(a *apply) error {
		for _, id := range point.Volumes {
			switch v := VolumeByID(a.kv, id); {
			case PolicySnapshot(v, r.Policy, point.Name) == nil:
			case v.DeletedUnixNs > 0:
				gone = false
			default:
				if _, err := a.deleteSnapshot(&pb.DeleteSnapshot{Volume: idName(id), Name: point.Name}); err != nil {
					return err
				}
			}
		}
		return nil
	})
	return gone && err == nil // the next run tries again
}

// policyLoanKey exists while a detached volume is attached for a policy's task. Those attachments
// are not logged, because they would crowd out all other events.
func policyLoanKey(v *pb.Volume) []byte { return key(tMeta, "policy-loan/", v.Id) }

// lendToPolicy records and reports whether an attach is for a policy's task.
func (a *apply) lendToPolicy(v *pb.Volume, op *pb.Attach) bool {
	if t := TaskByID(a.kv, op.Task.GetId()); op.Borrow && t.GetPolicy() != "" && (v.Owner == "" || a.standbyOfTask(t) != nil) {
		a.kv.Set(policyLoanKey(v), []byte{1})
		return true
	}
	a.returnFromPolicy(v)
	return false
}

// returnFromPolicy ends such an attachment, and reports whether the volume had one. A user may have
// taken it over meanwhile.
func (a *apply) returnFromPolicy(v *pb.Volume) bool {
	if a.kv.Get(policyLoanKey(v)) == nil {
		return false
	}
	a.kv.Delete(policyLoanKey(v))
	return v.Borrowed
}
