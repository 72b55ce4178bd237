// This file schedules and assesses standbys, and tells repositories of deleted and demoted subjects.

package leader

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// firstCopiesPerHost leaves a worker for scans, updates and backups, because a first copy can take hours.
const firstCopiesPerHost = 2

// standbyJob is a standby under its policy. Without a standby, it is that policy's scan.
type standbyJob struct {
	protected
	standby *pb.Standby
}

func (w *policyView) addStandbyJobs(p *pb.ProtectionPolicy) {
	records := map[string]*pb.Protection{}
	for _, r := range state.Protections(w.kv, p.Name) {
		records[r.Subject.Standby] = r
	}
	add := func(id string, subject policy.Subject, s *pb.Standby) {
		r := cmp.Or(records[id], policy.NewRecord(p.Name, &pb.PolicySubject{Standby: id}, w.now.Clock))
		w.standbyJobs = append(w.standbyJobs, standbyJob{protected{subject, p, r, s == nil || s.Newest.GetSelected(), true}, s})
	}
	add(policy.Scan, policy.Subject{ID: &pb.PolicySubject{Standby: policy.Scan}, Name: p.From}, nil)
	for _, s := range w.standbys {
		if s.Policy == p.Name {
			subject, _ := state.LiveSubject(w.kv, s.Subject)
			if subject.ID, subject.Name = (&pb.PolicySubject{Standby: s.Id}), s.Name; s.Vm {
				subject.ID.Vm = s.Name
			}
			add(s.Id, subject, s)
		}
	}
}

// dueStandbyJobs returns the scans and the tasks of standbys to start now.
func (w *policyView) dueStandbyJobs() (ops []*pb.SchedulePolicy) {
	room, firstCopies, scanning := maxQueuedRuns, 0, map[string]bool{}
	for _, f := range w.standbyJobs {
		if t := state.TaskByID(w.kv, f.standby.GetTask()); t.GetState() == pb.TaskState_TASK_STATE_QUEUED && w.stranded(t) == "" {
			room--
		}
		if f.standby == nil {
			scanning[f.policy.Name] = f.record.Run.Requested || f.record.Run.Task != 0
		}
		if f.standby.GetTask() != 0 && f.standby.Subject == nil {
			firstCopies++
		}
	}
	slices.SortStableFunc(w.standbyJobs, func(a, b standbyJob) int { return longestWaiting(a.record.Run, b.record.Run) })
	for _, f := range w.standbyJobs {
		if f.record.Run.Task != 0 || f.standby.GetTask() != 0 || f.standby != nil && len(ops) >= room {
			continue
		}
		if f.standby != nil && f.record.Run.Requested && scanning[f.policy.Name] { // the user wants what that scan finds
			continue
		}
		op := w.planStandbyJob(f)
		if op.GetTask() != nil && f.standby != nil && f.standby.Subject == nil {
			if hosts, _ := state.TaskHosts(w.kv, op.Task, w.hosts); firstCopies >= firstCopiesPerHost*len(hosts) {
				continue
			}
			firstCopies++
		}
		if op != nil {
			ops = append(ops, op)
		}
	}
	return ops
}

func (w *policyView) planStandbyJob(f standbyJob) *pb.SchedulePolicy {
	op, s, scope := f.decision(pb.SchedulePolicy_FOLLOW), f.standby, &pb.TaskScope{Repository: f.policy.From, ReadVolumes: f.VolumeIDs()}
	unmerged := func(v *pb.Volume) bool { return slices.ContainsFunc(v.Layers, state.AwaitsMerge) }
	switch {
	case s == nil && policy.ScanDue(f.policy, f.record, w.now):
		op.Task = f.task(policy.ScanKind, "scan", policy.StandbyTask{}, scope)
	case s == nil:
		return nil
	case s.Expire && !f.policy.Paused && (len(policy.ExpiredSnapshots(f.policy, f.record, w.now.Clock)) > 0 || slices.ContainsFunc(f.Volumes, unmerged)):
		op.Action, scope.Repository = pb.SchedulePolicy_EXPIRE, ""
		op.Task = f.task(policy.ExpireKind, "expire the points of standby", policy.StandbyTask{}, scope)
	case policy.Outdated(s) && policy.RunDue(f.policy, f.record, w.now):
		if scope.Creates = true; s.Subject == nil {
			scope.Keys = s.Newest.Keys
		}
		op.Run = &pb.PolicyRun{Name: policy.NextName(f.record, w.now)}
		op.Task = f.task(policy.UpdateKind, "update standby", policy.StandbyTask{Point: op.Run.Name}, scope)
	case f.record.Run.Requested:
		op.Reason = w.sourceProblem(s)
		return op
	default:
		return nil
	}
	if err := w.runnable(scope); err != nil {
		op.Task, op.Reason = nil, err.Error()
	}
	return op
}

// sourceProblem says why a standby cannot take the newest backup, or returns "".
func (w *policyView) sourceProblem(s *pb.Standby) string {
	switch b := s.Newest; {
	case b == nil, b.Retired == policy.StandbyDeleted:
	case b.Backup == "":
		return "the repository no longer has a good backup of it: check the source cluster"
	case policy.Postdated(b, w.now.Unix):
		return fmt.Sprintf("backup %s@%s is dated in the future, so its age is unknown and it hides later ones: correct the clocks, and delete all such backups in the source cluster, oldest first", b.Name, b.Backup)
	case b.Name != s.Name && s.Task == 0:
		return fmt.Sprintf("the source has renamed it to %s: if another volume has that name here, rename or remove that one", b.Name)
	case !policy.InLine(s, b):
		return fmt.Sprintf("its newest backup, of generation %d in cluster %s, does not succeed its own generation %d: if that cluster has the right data, run `cairn standby promote %s --force` there",
			b.Generation, b.Cluster, s.Generation, s.Name)
	case !b.Selected || policy.Outdated(s):
	case b.Successor != "" && s.Applied.GetSuccessor() == "":
		return fmt.Sprintf("its final backup %s@%s is older than a backup that is gone: back it up or demote it again where it is active; if it is active nowhere, first promote it by force where it last was", b.Name, b.Backup)
	case b.Successor == "" && policy.Postdated(s.Applied, s.Point.GetUnixNs()):
		return "its backup was dated in the future, so its data may be older than shown: correct the clocks, and make a new backup in the source cluster"
	}
	return ""
}

// retirement returns what a repository has yet to learn of a subject, or "".
func (w *policyView) retirement(s protected) string {
	r := s.record
	if s.selected || r.Retired || r.Subject.Metadata || s.policy.Paused || r.Repository != s.policy.Repository || policy.NewestGood(r.Backups) == nil ||
		state.RepositoryByName(w.kv, r.Repository).GetTenant() != "" {
		return ""
	}
	if _, live := state.LiveSubject(w.kv, r.Subject); !live {
		return policy.StandbyDeleted
	}
	if role := state.StandbyByID(w.kv, state.LineageOf(w.kv, r.Subject).Id); role != nil && !role.Active {
		return policy.StandbyDemoted
	}
	return ""
}

func (w *policyView) planRetirement(s protected, why string) *pb.SchedulePolicy {
	op, l := s.decision(pb.SchedulePolicy_RETIRE), state.LineageOf(w.kv, s.record.Subject)
	s.ID, s.Name, op.Replaces = s.record.Subject, policy.NewestGood(s.record.Backups).StoredAs, s.record.Run.Task
	op.Task = s.task(policy.RetireKind, "record as "+why, policy.StandbyTask{ID: l.Id, Generation: l.Generation, Retired: why}, &pb.TaskScope{Repository: s.policy.Repository})
	return op
}

// assessStandbys returns the status of each standbyJob and of each standby, as far as a tenant may see them.
func (w *policyView) assessStandbys(tenant string, points bool) (statuses []*pb.ProtectionStatus, standbys []*pb.StandbyStatus) {
	cluster, followed, backedUp := state.ClusterUUID(w.kv), map[string]*pb.ProtectionStatus{}, map[string]bool{}
	for _, f := range w.standbyJobs {
		st := w.assess(f.protected, true, points)
		if point := f.standby.GetPoint(); point != nil { // it may be from a demotion, or from an earlier policy
			late, _, _ := policy.Overdue(f.policy, &pb.Protection{Revision: 1}, point, nil, w.now)
			late = late || policy.Postdated(f.standby.Applied, point.UnixNs) // its data may be of any age
			st.Snapshot, st.SnapshotOverdue = w.age(point), late && f.selected
		}
		if st.Record.Subject = f.ID; f.standby == nil || f.standby.Applied.GetSuccessor() == cluster || f.standby.Newest.GetRetired() == policy.StandbyDeleted {
			st.SnapshotOverdue = false
		}
		if followed[f.policy.Name+" "+f.ID.Standby] = st; tenant == "" {
			statuses = append(statuses, st)
		}
	}
	for _, s := range w.subjects {
		if s.selected && s.policy.Repository != "" {
			backedUp[policy.Key(s.ID)] = true
			for _, v := range s.Volumes {
				backedUp[policy.Key(policy.OfVolume(v).ID)] = true
			}
		}
	}
	for _, s := range w.standbys {
		subject, live := state.LiveSubject(w.kv, s.Subject)
		if s.Name = cmp.Or(subject.Name, s.Name); s.Active && !live || tenant != "" && subject.Tenant != tenant {
			continue
		}
		own := followed[s.Policy+" "+s.Id]
		st := &pb.StandbyStatus{Standby: s, State: policy.StandbyState(s, cluster), Tenant: subject.Tenant, Point: w.age(s.Point),
			Overdue: own.GetSnapshotOverdue(), Unprotected: s.Active && !backedUp[policy.Key(s.Subject)]}
		if own != nil && tenant == "" {
			st.Problem = cmp.Or(own.Waiting, w.sourceProblem(s), own.Record.Run.Last.GetReason(), followed[s.Policy+" "+policy.Scan].Record.Run.Last.GetReason())
		}
		s.Applying = nil // to keep the reply small
		standbys = append(standbys, st)
	}
	return statuses, standbys
}

// isStandby reports whether a name that a policy misses is that of a demoted subject.
func (w *policyView) isStandby(m *pb.MissingName) bool {
	return slices.ContainsFunc(w.standbys, func(s *pb.Standby) bool { return !s.Active && s.Subject != nil && s.Name == m.Name && s.Vm == m.Vm })
}
