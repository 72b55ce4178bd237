// This file reads the conditions that hosts report for their stores and attachments.

package reason

import "github.com/cairnstore/cairn/proto/pb"

// StoreCondition returns a store's condition, which is unspecified if u is nil.
func StoreCondition(u *pb.StoreUsage) pb.StoreUsage_Condition {
	if c := u.GetCondition(); c != pb.StoreUsage_UNSPECIFIED {
		return c
	}
	return conditionFromText(u.GetState())
}

// StoreWorks reports whether a store serves requests, though it may have no space for new blocks.
func StoreWorks(u *pb.StoreUsage) bool {
	c := StoreCondition(u)
	return c == pb.StoreUsage_OK || c == pb.StoreUsage_NO_SPACE
}

// AttachmentPhase returns an attachment's phase, and the problem that its gateway reports, if any.
func AttachmentPhase(a *pb.AttachmentStatus) (phase pb.AttachmentStatus_Phase, problem string) {
	if a.GetPhase() != pb.AttachmentStatus_UNSPECIFIED {
		return a.Phase, a.Problem
	}
	return phaseFromText(a.GetState())
}

// Throttled reports whether an attachment is slowed down for the reservations of other volumes.
func Throttled(a *pb.AttachmentStatus) bool {
	if a.GetPhase() != pb.AttachmentStatus_UNSPECIFIED {
		return a.Throttled
	}
	return throttledFromText(a.GetState())
}
