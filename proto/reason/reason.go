// Package reason tells code why a request was refused, and what condition a store
// is in, so that no decision depends on the wording of a message.
//
// A status.Kind says how to treat an error in general. A pb.Reason singles out one refusal for a
// caller that can do something about it. Only text.go reads messages, where there is no code.
package reason

import (
	"errors"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// refusal is an error with a reason.
type refusal struct {
	error
	reason *pb.Reason
}

func (r *refusal) Unwrap() error { return r.error }

// Errorf is status.Errorf for an error with a reason.
func Errorf(r *pb.Reason, kind status.Kind, format string, args ...any) error {
	return With(r, status.Errorf(kind, format, args...))
}

// With attaches a reason to an error. If either is nil, it returns err.
func With(r *pb.Reason, err error) error {
	if r == nil || err == nil {
		return err
	}
	return &refusal{err, r}
}

// Reply is a message that reports the outcome of a request.
type Reply interface {
	GetStatus() uint32
	GetDetail() string
}

// FromReply returns the error that a reply reports, or nil. It keeps the reason, if there is one.
func FromReply(rep Reply) error {
	err := status.New(status.Kind(rep.GetStatus()), rep.GetDetail())
	if coded, ok := rep.(interface{ GetReason() *pb.Reason }); ok {
		return With(coded.GetReason(), err)
	}
	return err
}

// Attached returns the reason that was attached to err, or nil. This is what a reply carries.
func Attached(err error) *pb.Reason {
	if r, ok := errors.AsType[*refusal](err); ok {
		return r.reason
	}
	return nil
}

// Of returns the reason for err, also if only its text has it, or nil if there is none.
func Of(err error) *pb.Reason {
	if r := Attached(err); r != nil || err == nil {
		return r
	}
	return refusalFromText(status.Of(err), err.Error())
}

// Is reports whether the reason for err has the given code.
func Is(err error, code pb.Reason_Code) bool { return Of(err).GetCode() == code }

// IsQuotaOf reports whether err is a refusal because of one of the tenant's quotas.
func IsQuotaOf(err error, tenant string) bool {
	r := Of(err)
	return (r.GetCode() == pb.Reason_QUOTA || r.GetCode() == pb.Reason_VM_QUOTA) && r.Tenant == tenant
}
