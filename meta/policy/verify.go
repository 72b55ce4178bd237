// This file schedules the verification of a subject's backups.

package policy

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

func verifyEvery(p *pb.ProtectionPolicy) time.Duration {
	return time.Duration(p.VerifyEverySeconds) * time.Second
}

// VerifyDue reports whether a verification of all of a subject's backups should start. One that could
// not be finished is repeated early.
func VerifyDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) bool {
	job := r.GetVerify()
	switch {
	case p.Paused || p.VerifyEverySeconds <= 0 || job.GetTask() != 0:
		return false
	case r.Repository != p.Repository || !slices.ContainsFunc(r.Backups.GetPoints(), (*pb.RecoveryPoint).GetComplete):
		return false
	case job.GetLast().GetFailed() && time.Duration(now.Clock-job.StartedClockNs) >= min(verifyEvery(p)/2, redrill):
		return true
	}
	return calendarOf(p, r.Subject, verifyEvery(p)).due(job.GetSlot(), now)
}

// BeginVerify records the start of a verification. The policy must have an interval for them.
func BeginVerify(p *pb.ProtectionPolicy, r *pb.Protection, task uint64, now Now) {
	r.Verify = cmp.Or(r.Verify, &pb.PolicyJob{})
	r.Verify.Slot = calendarOf(p, r.Subject, verifyEvery(p)).advance(r.Verify.Slot, now)
	r.Verify.Task, r.Verify.StartedClockNs = task, now.Clock
}

// EndVerify records whether a verification has read everything. What it found arrives as a survey.
func EndVerify(r *pb.Protection, o *pb.PolicyOutcome) { end(r.Verify, o) }
