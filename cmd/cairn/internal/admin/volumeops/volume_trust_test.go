package volumeops

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// restoredCluster is a metadata node with one closed volume, and a host whose store has a layer
// that the backup does not know.
type restoredCluster struct {
	pb.UnimplementedMetaServer
	addr   string
	volume *pb.Volume
	opened atomic.Bool

	chunks       []*pb.Chunk
	force        bool
	acceptedLoss atomic.Bool
}

func (c *restoredCluster) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	if q.GetHosts() {
		stores := []*pb.StoreState{{Store: &pb.Store{Id: make([]byte, len(ids.StoreID{}))}}}
		return &pb.QueryReply{Hosts: []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: c.addr}, Stores: stores}}}, nil
	}
	return &pb.QueryReply{Volumes: []*pb.Volume{c.volume}, Chunks: c.chunks}, nil
}

func (c *restoredCluster) Do(_ context.Context, cmd *pb.Command) (*pb.Result, error) {
	if cmd.GetTrustVolume() != nil {
		c.opened.Store(true)
		c.acceptedLoss.Store(cmd.GetTrustVolume().AcceptLoss)
	}
	return &pb.Result{}, nil
}

type hostWithNewerLayer struct {
	pb.UnimplementedHostControlServer
}

func (hostWithNewerLayer) SurveyVolume(context.Context, *pb.SurveyRequest) (*pb.SurveyReply, error) {
	layers := []*pb.LayerRef{{Id: 0, ParentDistance: 1}, {Id: 1, ParentDistance: 1}}
	return &pb.SurveyReply{Survey: &pb.StoreSurvey{Layers: &pb.VolumeLayers{Last: 1, Layers: layers}}}, nil
}

func (hostWithNewerLayer) FindHeader(context.Context, *pb.VolumeRef) (*pb.FindHeaderReply, error) {
	return &pb.FindHeaderReply{}, nil
}

func (hostWithNewerLayer) HostStatus(context.Context, *pb.HostStatusRequest) (*pb.HostStatusReply, error) {
	return &pb.HostStatusReply{}, nil
}

// trust opens the volume, and returns what the command printed.
func (c *restoredCluster) trust(t *testing.T) (said string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.addr = l.Addr().String()
	srv := grpc.NewServer()
	pb.RegisterMetaServer(srv, c)
	pb.RegisterHostControlServer(srv, hostWithNewerLayer{})
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	defer func() { srv.Stop(); <-ended }()
	m := metaclient.New(metaclient.Config{Addrs: []string{c.addr}})
	defer func() { _ = m.Close() }()
	s := &admin.Session{Meta: m, Say: func(format string, args ...any) { said += fmt.Sprintf(format+"\n", args...) }}
	if err := (&Truster{Session: s, Force: c.force}).Trust(t.Context(), c.volume); err != nil || !c.opened.Load() {
		t.Fatalf("the volume is not opened: %v\n%s", err, said)
	}
	return said
}

func TestTrustWarnsOfPendingShrink(t *testing.T) {
	c := &restoredCluster{volume: &pb.Volume{Id: 1, Name: "v", Replicas: 1, SizeBytes: 1 << 20, ShrunkFrom: 2 << 20, RestoredUnixNs: 1}}
	if said := c.trust(t); !strings.Contains(said, "cairn volume undo-shrink v") {
		t.Errorf("it printed:\n%s", said)
	}
}
