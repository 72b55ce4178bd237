package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestAttachAgainNeedsTheHolder(t *testing.T) {
	for version, detached := range map[uint32]status.Kind{7: status.OK, 8: status.Fenced} {
		c := withClones(t, version)
		attach := func(session string, again bool) *pb.Command {
			return &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "host-1", Session: session, PredecessorGone: true, Again: again}}}
		}
		c.ok(attach("first", false))
		v := c.ok(attach("second", true)).Volume
		c.ok(&pb.Command{Op: &pb.Command_ForceDetach{ForceDetach: &pb.ForceDetach{VolumeId: v.Id, Epoch: v.Epoch}}})
		if res := c.do(attach("third", true)); status.Kind(res.Status) != detached {
			t.Errorf("state version %d, after a detach: %v", version, res)
		}
	}
}
