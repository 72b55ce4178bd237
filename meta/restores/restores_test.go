package restores

import (
	"context"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/proto/pb"
)

// fixture is a record in version 1 of its format.
const fixture = `{"founders":[3,4],"started_unix_ns":20}` + "\n"

type node struct {
	pb.UnimplementedMetaServer
	lineage       *pb.Lineage
	states, leads bool
	denies        bool // the caller is a tenant
}

func (n *node) Node(ctx context.Context, req *pb.NodeRequest) (*pb.NodeReply, error) {
	if n.denies && req != nil {
		return nil, grpcstatus.Error(codes.PermissionDenied, "denied")
	}
	if n.states {
		return &pb.NodeReply{}, grpc.SetHeader(ctx, Header(n.lineage, n.leads))
	}
	return &pb.NodeReply{Lineage: n.lineage}, nil
}

func (n *node) Watch(_ *pb.WatchRequest, out pb.Meta_WatchServer) error {
	if _, err := n.Node(out.Context(), nil); err != nil {
		return err
	}
	return out.Send(&pb.WatchReply{})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (n *node) heardThrough(t *testing.T, f *Filter) (call, stream bool) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	srv := grpc.NewServer()
	pb.RegisterMetaServer(srv, n)
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()
	conn, err := grpc.NewClient("passthrough:///"+l.Addr().String(), append(f.DialOptions(), grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))...)
	must(t, err)
	defer func() { must(t, conn.Close()) }()
	_, callErr := pb.NewMetaClient(conn).Node(t.Context(), &pb.NodeRequest{})
	watch, err := pb.NewMetaClient(conn).Watch(t.Context(), &pb.WatchRequest{})
	must(t, err)
	_, err = watch.Recv()
	return callErr == nil, err == nil
}

func TestFilterRejectsEarlierLineagesAcrossRestarts(t *testing.T) {
	dir := t.TempDir()
	first, second := &pb.Lineage{Founders: []uint64{1, 2}, StartedUnixNs: 10}, &pb.Lineage{Founders: []uint64{3, 4}, StartedUnixNs: 20}
	for _, c := range []struct {
		name string
		node *node
		want bool
	}{
		{"the original cluster", &node{}, true},
		{"a restored node without a leader", &node{lineage: second, states: true}, true},
		{"the original cluster again", &node{}, true},
		{"a restored leader", &node{lineage: first, states: true, leads: true}, true},
		{"a node that was left behind", &node{}, false},
		{"a restored node of the previous release", &node{lineage: first}, true},
		{"the leader of a second restore", &node{lineage: second, states: true, leads: true}, true},
		{"its peer, which started earlier", &node{lineage: &pb.Lineage{Founders: []uint64{4, 5}, StartedUnixNs: 19}, states: true}, true},
		{"the leader of the first restore", &node{lineage: first, states: true, leads: true}, false},
	} {
		f, err := Open(dir, slog.New(slog.DiscardHandler))
		must(t, err)
		call, stream := c.node.heardThrough(t, f)
		_, err = f.Serve(metadata.NewIncomingContext(t.Context(), Header(c.node.lineage, true)), nil, nil, func(context.Context, any) (any, error) { return nil, nil })
		if call != c.want || stream != c.want || (err == nil) != c.want {
			t.Errorf("%s: reply accepted %v, stream %v, its own call: %v", c.name, call, stream, err)
		}
		must(t, f.Save())
	}
	if b, err := os.ReadFile(filepath.Join(dir, File)); string(b) != fixture {
		t.Errorf("the record is %s: %v", b, err)
	}
}
