package status

import (
	"syscall"
	"testing"

	"google.golang.org/grpc/codes"
)

func TestDeprecatedMappings(t *testing.T) {
	for k := range kindCount + 1 {
		if (Code(k) == codes.OK) != (k == OK) || (Errno(k) == 0) != (k == OK) {
			t.Fatalf("%v: got %v and %d", k, Code(k), Errno(k))
		}
	}
	for k, want := range map[Kind]syscall.Errno{NotFound: syscall.ENOENT, Held: syscall.EBUSY, NoSpace: syscall.ENOSPC} {
		if Errno(k) != want || fromGRPC(Code(k)) != k {
			t.Fatalf("%v: got %v and %v", k, Code(k), Errno(k))
		}
	}
}
