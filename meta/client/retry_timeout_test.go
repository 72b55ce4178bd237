package client

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// slowNode replies to every heartbeat after a delay.
type slowNode struct {
	pb.UnimplementedMetaServer
	delay time.Duration
	self  *pb.NodeReply
	tries atomic.Int32
}

func (n *slowNode) Renew(ctx context.Context, _ *pb.RenewRequest) (*pb.RenewReply, error) {
	n.tries.Add(1)
	return &pb.RenewReply{}, linux.Sleep(ctx, n.delay)
}

func (n *slowNode) Node(context.Context, *pb.NodeRequest) (*pb.NodeReply, error) { return n.self, nil }

func (n *slowNode) AddNode(context.Context, *pb.AddNodeRequest) (*pb.NodesReply, error) {
	return &pb.NodesReply{Nodes: []*pb.NodeReply{{Id: n.self.Id, Addr: "old:1", State: unreachable}}}, nil
}

func clientOf(t *testing.T, addrs ...string) (context.Context, *Client) {
	c := New(Config{Addrs: addrs})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(func() {
		cancel()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return ctx, c
}

func TestRequestWaitsForSlowNode(t *testing.T) {
	for name, leads := range map[string]bool{"it confirms that it leads": true, "timeouts back off": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := &slowNode{delay: tryTimeout + probeWait/2, self: &pb.NodeReply{Leader: leads}}
			ctx, c := clientOf(t, serve(t, n))
			if _, err := c.Renew(ctx, &pb.RenewRequest{}); err != nil {
				t.Fatalf("after %d tries: %v", n.tries.Load(), err)
			}
		})
	}
}

func TestClientLearnsNewAddresses(t *testing.T) {
	n := &slowNode{self: &pb.NodeReply{Leader: true, Members: []*pb.NodeReply{{Addr: "new:1"}}}}
	ctx, c := clientOf(t, "127.0.0.1:1", serve(t, n))
	if _, err := c.Renew(ctx, &pb.RenewRequest{}); err != nil || !slices.Contains(c.addrs(), "new:1") {
		t.Fatalf("it asks %v: %v", c.addrs(), err)
	}
}

func TestCanceledRequestBlamesNoNode(t *testing.T) {
	ctx, c := clientOf(t, "127.0.0.1:1")
	ctx, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := c.Renew(ctx, &pb.RenewRequest{}); err == nil || !strings.Contains(err.Error(), "interrupted") {
		t.Fatal(err)
	}
}
