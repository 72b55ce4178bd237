// This file starts a policy's runs or restore drills on request, and waits for them.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The interval between polls grows with the size of the reply.
const policyPoll, policyPollPerSubject = 250 * time.Millisecond, 2 * time.Millisecond

// RequestRuns asks for a run, or a drill, of a policy's subjects.
type RequestRuns struct {
	request.Acts

	Policy string   `json:"-" path:"name" doc:"name of the policy"`
	Names  []string `json:"names,omitempty" doc:"volumes, VMs or metadata (default: all that the policy selects)"`
	Drill  bool     `json:"-"`
	Detach bool     `json:"detach,omitempty" flag:"detach" doc:"do not wait for the results; a run returns once it has taken its snapshots"`

	anyOf bool // the policy need not select all of Names
}

// awaited is a run or drill that was requested.
type awaited struct {
	status  *pb.ProtectionStatus // the latest
	begun   bool
	ended   uint64 // PolicyJob.ended while its task was under way
	waiting string // the last reason that the user was told
}

// hasSnapshot reports whether the requested run has taken its snapshot.
func (a *awaited) hasSnapshot() bool {
	return a.begun && a.status.Snapshot != nil && a.status.Snapshot.Name == a.status.Record.Current.GetName()
}

// Request has the leader start the runs or drills, and waits until all have ended. It returns the
// subjects even if some have failed. The tasks are the policy's, so they go on if ctx ends.
func (s PolicyService) Request(ctx context.Context, r RequestRuns) ([]health.Subject, error) {
	rep, err := s.one(ctx, r.Policy, false)
	if err != nil {
		return nil, err
	}
	if follows := rep.Policies.Policies[0].From != ""; follows && r.Drill {
		return nil, status.Errorf(status.Invalid, "policy %s keeps standbys, which have no drills: test one with `cairn vm clone VM@POINT NAME --no-nics`", r.Policy)
	} else if follows {
		return s.requestUpdates(ctx, rep, r)
	}
	chosen, skipped, err := s.choose(rep, r)
	if err != nil {
		return nil, err
	}
	return s.await(ctx, rep, r, chosen, skipped)
}

// requestUpdates scans a followed repository, and then updates the standbys, which may be new.
func (s PolicyService) requestUpdates(ctx context.Context, rep *pb.QueryReply, r RequestRuns) ([]health.Subject, error) {
	isScan := func(st *pb.ProtectionStatus) bool { return st.Record.Subject.Standby == policy.Scan }
	scan, failure := s.await(ctx, rep, r, slices.DeleteFunc(rep.Protections, func(st *pb.ProtectionStatus) bool { return !isScan(st) }), nil)
	if scan == nil {
		return nil, failure
	}
	rep, err := s.one(ctx, r.Policy, false)
	if err != nil {
		return nil, err
	}
	if r.anyOf && len(r.Names) > 0 {
		rep.Protections = slices.DeleteFunc(rep.Protections, func(st *pb.ProtectionStatus) bool {
			return !isScan(st) && !slices.Contains(r.Names, st.Name) && !slices.Contains(r.Names, st.Record.Subject.Standby)
		})
		r.Names = nil
	}
	chosen, _, err := s.choose(rep, r)
	if err != nil {
		return nil, cmp.Or(failure, err)
	}
	updated, err := s.await(ctx, rep, r, slices.DeleteFunc(chosen, isScan), nil)
	return append(scan, updated...), cmp.Or(err, failure)
}

// await requests the runs or drills of the chosen subjects, and waits for them.
func (s PolicyService) await(ctx context.Context, rep *pb.QueryReply, r RequestRuns, chosen []*pb.ProtectionStatus, skipped []string) ([]health.Subject, error) {
	var all []*awaited
	for batch := range slices.Chunk(chosen, policy.MaxNames) {
		op := &pb.RequestRun{Policy: r.Policy, Drill: r.Drill}
		for _, st := range batch {
			op.Subjects, all = append(op.Subjects, st.Record.Subject), append(all, &awaited{status: st})
		}
		if err := s.Do(ctx, &pb.Command{Op: &pb.Command_RequestRun{RequestRun: op}}); err != nil {
			return nil, err
		}
	}
	failures, hasInstant := skipped, !r.Drill && rep.Policies.Policies[0].From == ""
	for pending := slices.Clone(all); len(pending) > 0 && (!r.Detach || hasInstant); {
		if err := linux.Sleep(ctx, policyPoll+time.Duration(len(rep.Protections))*policyPollPerSubject); err != nil {
			return nil, fmt.Errorf("policy %s continues in the cluster, and `cairn protect show %[1]s` has its results: %w", r.Policy, err)
		}
		now, err := s.one(ctx, r.Policy, false)
		if k := status.Of(err); k == status.Unavailable || k == status.Timeout {
			continue // a new metadata leader is being elected
		} else if err != nil {
			return nil, err
		}
		if pending = s.stillPending(pending, now, r.Drill, &failures); r.Detach { // the caller's next writes must not be in the snapshot
			pending = slices.DeleteFunc(pending, (*awaited).hasSnapshot)
		}
	}
	var out []health.Subject
	for _, a := range all {
		out = append(out, health.ViewSubject(a.status))
	}
	if len(failures) > 0 {
		return out, status.Errorf(status.IO, "policy %s has failed for %s", r.Policy, units.Some(failures))
	}
	return out, nil
}

// choose returns the subjects that a request is for, and the labels of those that do not exist or cannot be drilled.
func (s PolicyService) choose(rep *pb.QueryReply, r RequestRuns) (chosen []*pb.ProtectionStatus, skipped []string, err error) {
	if r.Drill && rep.Policies.Policies[0].Repository == "" {
		return nil, nil, status.Errorf(status.Invalid, "policy %s makes no backups, so there is nothing to drill: give it a repository with `cairn protect set %[1]s --to`", r.Policy)
	}
	missing := health.ViewProtection(rep).Policies[0].Missing // the labels of rep.Policies.Missing
	if len(missing) > 0 && len(r.Names) == 0 {
		s.Say("policy %s names what does not exist: %s; correct it with `cairn protect set %[1]s`", r.Policy, units.Some(missing))
		skipped = missing
	}
	for _, name := range r.Names {
		if !slices.ContainsFunc(rep.Protections, func(st *pb.ProtectionStatus) bool { return st.Selected && st.Name == name }) {
			if i := slices.IndexFunc(rep.Policies.Missing, func(m *pb.MissingName) bool { return m.Name == name }); i >= 0 {
				return nil, nil, status.Errorf(status.NotFound, "policy %s names %s, which does not exist: correct the policy with `cairn protect set %[1]s`", r.Policy, missing[i])
			}
			return nil, nil, status.Errorf(status.NotFound, "policy %s does not select %q directly: `cairn protect show %[1]s` lists its volumes and VMs", r.Policy, name)
		}
	}
	for _, st := range rep.Protections {
		switch label := health.ViewSubject(st).Label(); {
		case !st.Selected, len(r.Names) > 0 && !slices.Contains(r.Names, st.Name):
		case r.Drill && st.Record.Subject.Metadata && len(r.Names) == 0:
		case r.Drill && st.DrillBlocked != "":
			s.Say("%s cannot be drilled: %s", label, st.DrillBlocked)
			skipped = append(skipped, label)
		default:
			chosen = append(chosen, st)
		}
	}
	if len(chosen) == 0 {
		return nil, nil, status.Errorf(status.NotFound, "policy %s selects nothing that can be %s now", r.Policy, map[bool]string{false: "protected", true: "drilled"}[r.Drill])
	}
	return chosen, skipped, nil
}

// stillPending reports what has ended according to rep, and returns the rest.
func (s PolicyService) stillPending(pending []*awaited, rep *pb.QueryReply, drill bool, failures *[]string) []*awaited {
	latest := map[string]*pb.ProtectionStatus{}
	for _, st := range rep.Protections {
		latest[policy.Key(st.Record.Subject)] = st
	}
	return slices.DeleteFunc(pending, func(a *awaited) bool {
		over, failure := a.observe(latest[policy.Key(a.status.Record.Subject)], drill)
		label := health.ViewSubject(a.status).Label()
		if why := a.status.Waiting; !over && !drill && why != "" && why != a.waiting {
			a.waiting = why
			s.Say("%s is waiting: %s", label, why)
		}
		if failure != "" {
			s.Say("%s: %s", label, failure)
			*failures = append(*failures, label)
		}
		return over
	})
}

// observe takes a subject's latest status, which is nil if the subject is gone. A task that was under
// way before the request does not count: the request stays open until another one has started.
func (a *awaited) observe(st *pb.ProtectionStatus, drill bool) (over bool, failure string) {
	if !st.GetSelected() {
		return true, "the policy no longer selects it"
	}
	a.status = st
	job := st.Record.Run
	if drill {
		job = st.Record.Drill
	}
	switch {
	case !a.begun && job.Requested && drill && st.DrillBlocked != "":
		return true, "its drill has to wait: " + st.DrillBlocked
	case !a.begun && job.Requested:
		return false, ""
	case !a.begun && job.Task != 0:
		a.begun, a.ended = true, job.Ended
		return false, ""
	case a.begun && job.Ended == a.ended:
		return false, ""
	}
	w := health.ViewSubject(st)
	o := map[bool]*health.Outcome{false: w.LastRun, true: w.LastDrill}[drill]
	if o == nil {
		return true, "the policy was replaced"
	}
	if o.Failed {
		return true, o.Reason
	}
	return true, ""
}
