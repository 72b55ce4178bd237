package volumeops

import (
	"context"
	"net"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/share"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// soleHost is a metadata node that is also the cluster's only host.
type soleHost struct {
	pb.UnimplementedMetaServer
	addr string
}

func (h soleHost) Query(context.Context, *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Hosts: []*pb.HostState{{Up: true, Host: &pb.Host{Name: "h1", ControlAddr: h.addr}}}}, nil
}

// A host that refuses a call as beyond the caller's share is alive: it must not be fenced, and may
// still serve a snapshot.
func TestRefusalByShareDoesNotMeanDown(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	srv := grpc.NewServer(grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		_, err := new(share.Pool).Take(share.Owner{}, share.Limit{What: "calls"})
		return gstatus.Error(codes.Unavailable, err.Error())
	}))
	pb.RegisterMetaServer(srv, soleHost{addr: l.Addr().String()})
	go func() { _ = srv.Serve(l) }() // ends with Stop
	defer srv.Stop()
	s := &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: []string{l.Addr().String()}})}
	defer s.Meta.Close()
	if lost, err := Volumes(s).HostLost(t.Context(), "h1", "v", true); lost || !overShare(err) {
		t.Errorf("the host is lost: %v, %v", lost, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second) // ends the retries
	defer cancel()
	if err := Snapshots(s).closeSnapshot(ctx, "v@s", false); !overShare(err) {
		t.Errorf("closing a snapshot: %v", err)
	}
}
