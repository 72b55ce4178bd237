package client

import (
	"context"
	"strings"
	"sync/atomic"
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
	logged  *atomic.Bool // a command of state version 9
}

func (n versionedNode) Node(context.Context, *pb.NodeRequest) (*pb.NodeReply, error) {
	return &pb.NodeReply{Leader: true, Format: n.knows, FormatInUse: n.knows}, n.nodeErr
}

func (n versionedNode) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	if cmd.GetDiscardDiverged() != nil {
		n.logged.Store(true)
		cmd.Op = nil
	}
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
		"an older leader":                     {versionedNode{knows: 8}, false},
		"a leader that knows the field":       {versionedNode{knows: 9}, true},
		"a reported version spares the query": {versionedNode{reports: 9}, true},
		"a caller that may not ask":           {versionedNode{nodeErr: gstatus.Error(codes.PermissionDenied, "denied")}, true},
	} {
		t.Run(name, func(t *testing.T) {
			x.leader.node, x.leader.logged = &node{kv: state.NewMem()}, &atomic.Bool{}
			c := dial(t, serve(t, x.leader))
			_, err := c.Do(t.Context(), &pb.Command{Op: &pb.Command_DiscardDiverged{DiscardDiverged: &pb.DiscardDiverged{}}})
			refused := status.Of(err) == status.Unsupported && strings.Contains(err.Error(), "cairn upgrade finish")
			if refused == x.sent || x.leader.logged.Load() != x.sent {
				t.Errorf("logged: %v, and the command returns %v", x.leader.logged.Load(), err)
			}
			if _, err := c.Do(t.Context(), vm("old")); err != nil {
				t.Errorf("the session's next command: %v", err)
			}
		})
	}
}

func (n versionedNode) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{StateVersion: n.reports}, nil
}

func TestClusterBelowMinFormatIsRefused(t *testing.T) {
	for name, leader := range map[string]versionedNode{"the third release": {knows: 7}, "an unfinished upgrade to 1.2.0": {knows: 8, reports: 7}} {
		leader.node = &node{kv: state.NewMem()}
		c := dial(t, serve(t, leader))
		_, command := c.Do(t.Context(), vm("new"))
		_, query := c.Hosts(t.Context())
		for _, err := range []error{command, query} {
			if status.Of(err) != status.Unsupported || !strings.Contains(err.Error(), "upgrade it to 1.2.0") || leader.vms() > 0 {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
}
