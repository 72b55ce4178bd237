// This file assesses how well policies protect their subjects, for queries and metrics.

package leader

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// maxUnprotected limits the names in pb.PolicyReport.unprotected.
const maxUnprotected = 100

// Protection answers a query about policies. Tenant users see their tenant's policies, and how the
// cluster's policies protect their tenant's volumes and VMs. tenant is "" for all other callers.
func (t *Term) Protection(kv state.KV, tenant string, q *pb.PolicyQuery, now time.Duration) (*pb.PolicyReport, []*pb.ProtectionStatus, error) {
	theirs := func(owner string) bool { return tenant == "" || owner == tenant }
	policies := state.Policies(kv)
	if name := q.GetName(); name != "" {
		if policies = slices.DeleteFunc(policies, func(p *pb.ProtectionPolicy) bool { return p.Name != name || !theirs(p.Tenant) }); len(policies) == 0 {
			return nil, nil, state.NoPolicy(name)
		}
	}
	report := &pb.PolicyReport{Paused: state.TasksPaused(kv), Damaged: state.DamagedRepositories(kv, tenant), Surveys: true} // clients of 1.2.0 ask for Surveys
	if q.GetOnlyConditions() || len(policies) == 0 && len(state.Standbys(kv)) == 0 {                                         // a cluster without policies is spared the scan of its volumes
		return report, nil, nil
	}
	w := t.viewPolicies(kv, policies, now)
	visible := map[string]bool{}
	for _, p := range policies {
		if visible[p.Name] = theirs(p.Tenant); visible[p.Name] {
			if p.Former.GetUntilClockNs() <= w.now.Clock {
				p.Former = nil
			}
			report.Policies = append(report.Policies, p)
		}
	}
	report.Missing = slices.DeleteFunc(w.missing, func(m *pb.MissingName) bool { return !visible[m.Policy] })
	var statuses []*pb.ProtectionStatus
	statuses, report.Standbys = w.assessStandbys(tenant, q.GetWithPoints())
	covered := map[uint64]bool{}
	for _, s := range w.subjects {
		for _, v := range s.Volumes {
			covered[v.Id] = covered[v.Id] || s.selected
		}
		if s.exists && theirs(s.Tenant) {
			statuses = append(statuses, w.assess(s, visible[s.policy.Name], q.GetWithPoints()))
		}
	}
	for _, v := range w.inventory.Volumes {
		if q.GetName() == "" && !covered[v.Id] && theirs(v.Tenant) && policy.HoldsUserData(v) {
			if report.UnprotectedCount++; len(report.Unprotected) < maxUnprotected {
				report.Unprotected = append(report.Unprotected, v.Name)
			}
		}
	}
	return report, statuses, nil
}

// assess returns a subject's status. Without details it has only the ages of the recovery points.
func (w *policyView) assess(s protected, details, points bool) *pb.ProtectionStatus {
	r := s.record
	st := &pb.ProtectionStatus{Record: r, Name: s.Name, Tenant: s.Tenant, Selected: s.selected}
	exists := func(point *pb.RecoveryPoint, id uint64) bool {
		return state.PolicySnapshot(s.volume(id), r.Policy, point.Name) != nil
	}
	for _, v := range s.Volumes {
		if v.DeletedUnixNs == 0 && (s.policy.Tenant == "" && details || v.Tenant == s.Tenant) {
			st.Volumes = append(st.Volumes, &pb.ProtectedVolume{Id: v.Id, Name: v.Name,
				Snapshot: w.age(newest(r.Snapshots, func(point *pb.RecoveryPoint) bool { return exists(point, v.Id) })),
				Backup:   w.age(newest(r.Backups, func(point *pb.RecoveryPoint) bool { return slices.Contains(point.Volumes, v.Id) }))})
		}
	}
	left := func(point *pb.RecoveryPoint) bool {
		return slices.ContainsFunc(point.Volumes, func(id uint64) bool { return exists(point, id) })
	}
	if s.ID.Vm != "" { // the record learns this only at the next run
		volume := state.VolumeCache(w.kv, s.Volumes...)
		for _, point := range r.Snapshots.Points {
			point.Bad = point.Bad || point.Complete && state.LacksPart(w.kv, r, point, volume)
		}
	}
	snapshot, backup := newest(r.Snapshots, left), policy.NewestGood(r.Backups)
	st.Snapshot, st.Backup = w.age(snapshot), w.age(backup)
	if s.selected {
		st.SnapshotOverdue, st.BackupOverdue, st.DrillOverdue = policy.Overdue(s.policy, r, snapshot, backup, w.now)
	}
	if !details {
		st.Record = policy.NewRecord(r.Policy, r.Subject, r.SinceClockNs)
		return st
	}
	if s.policy.VerifyEverySeconds == 0 { // otherwise an old failure would never clear
		r.Verify = nil
	}
	if s.policy.Repository != "" {
		st.DrillBlocked = w.drillBlocked(s)
	}
	if t := state.TaskByID(w.kv, r.Run.Task); t.GetState() == pb.TaskState_TASK_STATE_WAITING || t.GetWaits() > 0 {
		st.Waiting = cmp.Or(t.Reason, "it is being retried")
	} else {
		st.Waiting = w.stranded(t)
	}
	r.Snapshots.Points = slices.DeleteFunc(r.Snapshots.Points, func(point *pb.RecoveryPoint) bool { return !points || !left(point) })
	if !points {
		r.Backups.Points = nil
	}
	return st
}

// newest returns the newest good point for which ok is true, or nil.
func newest(s *pb.PointSeries, ok func(*pb.RecoveryPoint) bool) *pb.RecoveryPoint {
	for _, point := range slices.Backward(s.Points) {
		if policy.Good(point) && ok(point) {
			return point
		}
	}
	return nil
}

func (w *policyView) age(point *pb.RecoveryPoint) *pb.PointAge {
	if point == nil {
		return nil
	}
	return &pb.PointAge{Name: point.Name, UnixNs: point.UnixNs, AgeMs: policy.Age(point, w.now).Milliseconds()}
}
