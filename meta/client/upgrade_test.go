package client

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// versionedNode is a leader that logs every command, as an older one does with fields that it lacks.
type versionedNode struct {
	*node
	knows   uint32
	reports uint32 // in its reply to OpenSession
	nodeErr error
}

func (n versionedNode) Node(context.Context, *pb.NodeRequest) (*pb.NodeReply, error) {
	return &pb.NodeReply{Leader: true, Format: n.knows, FormatInUse: n.knows}, n.nodeErr
}

func (n versionedNode) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	res, err := n.node.Do(ctx, cmd)
	if cmd.GetOpenSession() != nil {
		res.FormatInUse = n.reports
	}
	return res, err
}

func TestCommandIsNotSentToALeaderThatIsTooOld(t *testing.T) {
	for name, x := range map[string]struct {
		leader versionedNode
		sent   bool
	}{
		"an older leader":                     {versionedNode{knows: 6}, false},
		"a leader that knows the field":       {versionedNode{knows: 7}, true},
		"a reported version spares the query": {versionedNode{reports: 7}, true},
		"a caller that may not ask":           {versionedNode{nodeErr: gstatus.Error(codes.PermissionDenied, "denied")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			x.leader.node = &node{kv: state.NewMem()}
			c, cmd := dial(t, serve(t, x.leader)), vm("new")
			cmd.GetPutVm().Vm.Hardware = &pb.VMHardware{}
			_, err := c.Do(t.Context(), cmd)
			refused := status.Of(err) == status.Unsupported && strings.Contains(err.Error(), "cairn upgrade finish")
			if refused == x.sent || (x.leader.vms() == 1) != x.sent {
				t.Errorf("the leader has %d VMs, and the command returns %v", x.leader.vms(), err)
			}
			if _, err := c.Do(t.Context(), vm("old")); err != nil {
				t.Errorf("the session's next command: %v", err)
			}
		})
	}
}
