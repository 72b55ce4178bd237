package status

import (
	"syscall"

	"google.golang.org/grpc/codes"
)

var toCode = [kindCount]codes.Code{
	OK: codes.OK, Invalid: codes.InvalidArgument, NotFound: codes.NotFound, Exists: codes.AlreadyExists,
	Held: codes.FailedPrecondition, Fenced: codes.Aborted, Conflict: codes.Aborted, NoSpace: codes.ResourceExhausted,
	IO: codes.DataLoss, Corrupt: codes.DataLoss, Poison: codes.DataLoss, Unavailable: codes.Unavailable,
	Unknown: codes.Unknown, Shutdown: codes.Unavailable, Permission: codes.PermissionDenied,
	Unsupported: codes.Unimplemented, Expired: codes.FailedPrecondition, TooBig: codes.OutOfRange,
	Internal: codes.Internal, Timeout: codes.DeadlineExceeded,
}

// Code returns the gRPC code nearest to k.
//
// Deprecated: Replies carry the exact Kind; use [Of].
func Code(k Kind) codes.Code {
	if k < kindCount {
		return toCode[k]
	}
	return codes.Internal
}

// Errno returns the error number that an operating system would give for k.
//
// Deprecated: Use [NBD].
func Errno(k Kind) syscall.Errno {
	switch k {
	case NotFound:
		return syscall.ENOENT
	case Exists:
		return syscall.EEXIST
	case Held, Conflict:
		return syscall.EBUSY
	case Unavailable, Unknown:
		return syscall.EAGAIN
	case Timeout:
		return syscall.ETIMEDOUT
	default:
		return syscall.Errno(NBD(k))
	}
}
