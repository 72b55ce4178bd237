package host

import (
	"context"
	"encoding/json"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// oldLeader was never restored. It refuses the first command, and calls retried if the refusal is ignored.
type oldLeader struct {
	pb.UnimplementedMetaServer
	asked   atomic.Bool
	retried func()
}

func (*oldLeader) Node(context.Context, *pb.NodeRequest) (*pb.NodeReply, error) {
	return &pb.NodeReply{}, nil
}

func (m *oldLeader) Do(context.Context, *pb.Command) (*pb.Result, error) {
	if m.asked.Swap(true) {
		m.retried()
	}
	return &pb.Result{Status: uint32(status.Invalid)}, nil
}

func TestWorkerIgnoresNodesFromBeforeARestore(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	pb.RegisterMetaServer(srv, &oldLeader{retried: cancel})
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()
	var order workerOrder
	sent, err := json.Marshal(workerOrder{Meta: metaNodes{[]string{l.Addr().String()}, &pb.Lineage{Founders: []uint64{1}, StartedUnixNs: 1}}})
	if err != nil || json.Unmarshal(sent, &order) != nil {
		t.Fatalf("%s: %v", sent, err)
	}
	if err := runOrder(ctx, "h", nil, nil, order); ctx.Err() == nil {
		t.Errorf("the worker has accepted the reply: %v", err)
	}
}
