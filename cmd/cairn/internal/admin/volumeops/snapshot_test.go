package volumeops

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// hostThatLosesAHold answers the first ReleaseCut with lost.
type hostThatLosesAHold struct {
	pb.UnimplementedHostControlServer
	lost     *pb.CutReply
	answered atomic.Bool
}

func (*hostThatLosesAHold) PrepareCut(context.Context, *pb.CutRequest) (*pb.CutReply, error) {
	return &pb.CutReply{}, nil
}

func (*hostThatLosesAHold) HoldCut(context.Context, *pb.CutRequest) (*pb.CutReply, error) {
	return &pb.CutReply{}, nil
}

func (h *hostThatLosesAHold) ReleaseCut(context.Context, *pb.CutRequest) (*pb.CutReply, error) {
	if !h.answered.Swap(true) {
		return h.lost, nil
	}
	return &pb.CutReply{Held: true, HeldUs: 100}, nil
}

func TestGroupSnapshotThatLosesAHold(t *testing.T) {
	for name, c := range map[string]struct {
		lost     *pb.CutReply
		attempts int
		want     status.Kind
	}{
		"released by another snapshot": {&pb.CutReply{}, 2, status.OK},
		"expired":                      {&pb.CutReply{HeldUs: uint64(GroupHold.Microseconds())}, 1, status.Timeout},
	} {
		s, _ := withHost(t, &hostThatLosesAHold{lost: c.lost})
		attempts := 0
		_, err := RetrySnapshot(t.Context(), func() (any, error) {
			attempts++
			_, _, _, err := Snapshots(s).cutGroup(t.Context(), []*groupMember{{volume: "a", host: "host-1"}, {volume: "b", host: "host-1"}}, "")
			return nil, err
		})
		if status.Of(err) != c.want || attempts != c.attempts {
			t.Errorf("%s: %v after %d attempts, want %v after %d", name, err, attempts, c.want, c.attempts)
		}
	}
}
