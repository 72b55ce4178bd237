package api

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// twoLeaders answers the second query as a leader from before a restore, which alone knows a host.
type twoLeaders struct {
	pb.UnimplementedMetaServer
	queries atomic.Int32
}

func (m *twoLeaders) Query(ctx context.Context, _ *pb.QueryRequest) (*pb.QueryReply, error) {
	if m.queries.Add(1) == 2 {
		return &pb.QueryReply{Hosts: []*pb.HostState{{}}}, grpc.SetHeader(ctx, restores.Header(nil, true))
	}
	return &pb.QueryReply{}, grpc.SetHeader(ctx, restores.Header(&pb.Lineage{Founders: []uint64{1}, StartedUnixNs: 1}, true))
}

func TestNewCallerKnowsOfARestore(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer()
	pb.RegisterMetaServer(srv, &twoLeaders{})
	go func() { _ = srv.Serve(l) }()
	defer srv.Stop()
	keys, err := keyring.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	s, err := New(&config.MetaNode{Dir: t.TempDir(), API: l.Addr().String()}, keys, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if _, err := s.meta.Hosts(t.Context()); err != nil {
		t.Fatal(err)
	}
	who, done, err := s.callers.acquire("")
	if err != nil {
		t.Fatal(err)
	}
	defer done()
	if hosts, err := who.meta.Hosts(t.Context()); err != nil || len(hosts) > 0 {
		t.Errorf("the caller sees %d hosts of the old cluster: %v", len(hosts), err)
	}
}
