// This file verifies and deletes the backups of the policy, just after it has run.

package lifecycle

import (
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// policyRecord returns the record of the volume that the policy selects.
func (r *round) policyRecord(ctx context.Context) (*pb.Protection, error) {
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Policies{Policies: &pb.PolicyQuery{Name: policyName, WithPoints: true}}})
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(reply.Protections, (*pb.ProtectionStatus).GetSelected)
	if at < 0 {
		return nil, violated(settings, "policy %s selects nothing", policyName)
	}
	return reply.Protections[at].Record, nil
}

// scheduleVerification requires that the volume's backups have been verified, and that the newest is good.
func (r *round) scheduleVerification(ctx context.Context) error {
	protect := func(verb string, flags ...string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := r.insist(ctx, append([]string{"protect", verb, policyName}, flags...)...)
			return err
		}
	}
	return inOrder(ctx, protect("set", "--verify", "1d"), protect("resume"), r.awaitVerification, protect("pause"), protect("set", "--verify", "0"), r.awaitTasks, r.observe)
}

func (r *round) awaitVerification(ctx context.Context) error {
	return r.eventually(ctx, func() error {
		record, err := r.policyRecord(ctx)
		switch job := record.GetVerify(); {
		case err != nil:
			return final(err)
		case job.GetLast() == nil || job.Task != 0:
			return violated(progress, "policy %s does not verify its backups", policyName)
		case job.Last.Failed || record.NeedsFull:
			return final(violated(data, "the verification of policy %s does not pass: %s %s", policyName, job.Last.Reason, record.Damage))
		}
		return nil
	})
}

// removeRecoveryPoints requires that --force deletes the policy's good backups of a volume, except the newest.
func (r *round) removeRecoveryPoints(ctx context.Context, volume, newest string) error {
	record, err := r.policyRecord(ctx)
	if err != nil {
		return err
	}
	for _, point := range record.GetBackups().GetPoints() {
		if !point.Complete || point.Bad || point.StoredAs != volume {
			continue
		}
		name := volume + "@" + point.Name
		res, err := r.cairn(ctx, nil, "backup", "rm", registered, name, "--force")
		if r.trace("  %v", res); err != nil {
			return err
		}
		listed, err := r.insist(ctx, "backup", "ls", registered, volume, "-o", "json")
		if err != nil {
			return err
		}
		if kept := strings.Contains(listed, `"id": "`+point.Name+`"`); kept != (name == newest) || kept != (res.status != 0) {
			return violated(settings, "%v; the newest backup is %s, and the repository has %s", res, newest, listed)
		}
	}
	return inOrder(ctx, r.observe, r.verifyBackups)
}
