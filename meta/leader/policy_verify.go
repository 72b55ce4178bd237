// This file starts the verifications of policies' backups.

package leader

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// dueVerifications returns the verifications to start now, the longest waiting first. They are long,
// so that the cluster's policies, and each tenant's, have one at a time and leave the workers to runs.
func (w *policyView) dueVerifications() (ops []*pb.SchedulePolicy) {
	var due []protected
	current, started := map[string]*pb.Task{}, map[string]bool{} // by tenant
	for _, s := range w.subjects {
		if id := s.record.Verify.GetTask(); id != 0 {
			current[s.policy.Tenant] = state.TaskByID(w.kv, id)
		} else if s.selected && policy.VerifyDue(s.policy, s.record, w.now) {
			due = append(due, s)
		}
	}
	slices.SortStableFunc(due, func(a, b protected) int {
		return cmp.Compare(a.record.Verify.GetStartedClockNs(), b.record.Verify.GetStartedClockNs())
	})
	for _, s := range due {
		t := current[s.policy.Tenant]
		if started[s.policy.Tenant] || t != nil && !w.stuck(t) {
			continue
		}
		op := s.decision(pb.SchedulePolicy_VERIFY)
		op.Replaces, op.Reason = t.GetId(), w.stranded(t)
		op.Task = s.task(policy.VerifyKind, "verify the backups of", struct{}{}, &pb.TaskScope{Repository: s.policy.Repository})
		ops, started[s.policy.Tenant] = append(ops, op), true
	}
	return ops
}
