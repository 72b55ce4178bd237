package volumeops

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fakeMeta is a metadata service with one volume, which only the first query shows as attached.
type fakeMeta struct {
	pb.UnimplementedMetaServer
	addr   string
	stays  bool // keep showing the volume as attached
	looked int
}

func (m *fakeMeta) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	if q.GetHosts() {
		return &pb.QueryReply{Hosts: []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: m.addr}}}}, nil
	}
	v := &pb.Volume{Name: "v"}
	if m.looked++; m.looked == 1 || m.stays {
		v.HolderHost = "host-1"
	}
	return &pb.QueryReply{Volumes: []*pb.Volume{v}}, nil
}

func (*fakeMeta) Do(context.Context, *pb.Command) (*pb.Result, error) { return &pb.Result{}, nil }

// idleHost is a host that serves no volume.
type idleHost struct {
	pb.UnimplementedHostControlServer
}

func (idleHost) DetachVolume(context.Context, *pb.DetachVolumeRequest) (*pb.HostReply, error) {
	return &pb.HostReply{Status: uint32(status.NotFound), Detail: "it is not attached here"}, nil
}

func (idleHost) RefreshVolume(context.Context, *pb.VolumeRef) (*pb.HostReply, error) {
	return &pb.HostReply{Status: uint32(status.NotFound), Detail: "it is not attached here"}, nil
}

// withIdleHost returns a session with a cluster whose only host serves no volume.
func withIdleHost(t *testing.T) (*admin.Session, *fakeMeta) { return withHost(t, idleHost{}) }

func withHost(t *testing.T, host pb.HostControlServer) (*admin.Session, *fakeMeta) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	m, srv := &fakeMeta{addr: l.Addr().String()}, grpc.NewServer()
	pb.RegisterMetaServer(srv, m)
	pb.RegisterHostControlServer(srv, host)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	c := metaclient.New(metaclient.Config{Addrs: []string{m.addr}})
	t.Cleanup(func() { _ = c.Close() })
	return &admin.Session{Meta: c, Say: t.Logf}, m
}

// A resize succeeds even if the repair that held the volume has ended in the meantime.
func TestResizeRacesWithDetach(t *testing.T) {
	s, _ := withIdleHost(t)
	if err := Volumes(s).awaitNewSize(t.Context(), &pb.Volume{Name: "v", HolderHost: "host-1"}); err != nil {
		t.Error(err)
	}
}

// A detach succeeds if the host detaches the volume on its own between the query and the request.
func TestDetachRacesWithHostDetach(t *testing.T) {
	s, m := withIdleHost(t)
	if err := Volumes(s).detach(t.Context(), "v"); err != nil {
		t.Errorf("let go meanwhile: %v", err)
	}
	if m.stays = true; status.Of(Volumes(s).detach(t.Context(), "v")) != status.NotFound {
		t.Error("a host that does not know its volume is not told of")
	}
}
