package client

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDoKeepsTheReasonOfARefusal(t *testing.T) {
	for _, beforeLog := range []bool{false, true} {
		_, c := newNode(t, func(*node, *pb.Command) (*pb.Result, error) {
			return &pb.Result{Status: uint32(status.NoSpace), Detail: "reworded", Refused: beforeLog, Reason: &pb.Reason{Code: pb.Reason_VM_QUOTA}}, nil
		})
		if _, err := c.Do(t.Context(), vm("a")); !reason.Is(err, pb.Reason_VM_QUOTA) {
			t.Errorf("%v has reason %v", err, reason.Of(err))
		}
	}
}
