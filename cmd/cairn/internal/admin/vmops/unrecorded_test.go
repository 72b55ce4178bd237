package vmops

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// unrecordingCluster commits every command, but its only store cannot write a volume's record.
type unrecordingCluster struct {
	*admintest.FixedCluster
	refreshed atomic.Bool
}

func (c *unrecordingCluster) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	res, err := c.FixedCluster.Do(ctx, cmd)
	res.Volume, res.Volumes, res.Vm = c.Has.Volumes[0], c.Has.Volumes[:1], cmd.GetPutVm().GetVm()
	if cmd.GetRollbackVm() != nil {
		res.Vm = &pb.VM{Name: "web", StaleSeed: &pb.SeedChange{}}
	}
	return res, err
}

func (*unrecordingCluster) RecordVolume(context.Context, *pb.RecordVolumeRequest) (*pb.HostReply, error) {
	return &pb.HostReply{Status: uint32(status.NoSpace), Detail: "the store is full"}, nil
}

func (c *unrecordingCluster) RefreshVolume(context.Context, *pb.VolumeRef) (*pb.HostReply, error) {
	c.refreshed.Store(true)
	return &pb.HostReply{}, nil
}

func TestCommandIsCompletedWithoutItsRecord(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	members, vm := []*pb.Member{{Host: "host-1"}}, &pb.VM{Name: "web"}
	c, srv := &unrecordingCluster{FixedCluster: &admintest.FixedCluster{Has: &pb.QueryReply{
		Hosts:       []*pb.HostState{{Up: true, Host: &pb.Host{Name: "host-1", ControlAddr: l.Addr().String()}}},
		Volumes:     []*pb.Volume{{Id: 1, Name: "v", HolderHost: "host-1", Members: members}, {Id: 2, Name: "part", Members: members}},
		Vms:         []*pb.VM{vm},
		VmSnapshots: []*pb.VMSnapshot{{Name: "a", Vm: vm}}}}}, grpc.NewServer()
	pb.RegisterMetaServer(srv, c)
	pb.RegisterHostControlServer(srv, c)
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(l) }()
	t.Cleanup(func() { srv.Stop(); <-ended })
	s := &admin.Session{Meta: metaclient.New(metaclient.Config{Addrs: []string{l.Addr().String()}}), Say: t.Logf}
	t.Cleanup(func() { _ = s.Meta.Close() })

	const text = "the change is in effect, but no store has recorded it"
	admintest.WantRefusal(t, VMs(s).Rollback(t.Context(), RollbackVM{VM: "web", Snapshot: "a"}), status.Unknown, text)
	if !slices.ContainsFunc(c.Take(), func(cmd *pb.Command) bool { return cmd.GetPutVm() != nil }) {
		t.Error("the seed of a VM that was rolled back is not renewed")
	}
	admintest.WantRefusal(t, volumeops.Volumes(s).UndoShrink(t.Context(), volumeops.UndoShrink{Name: "v"}), status.Unknown, text)
	if !c.refreshed.Load() {
		t.Error("the client is not told of the undone shrink")
	}
	if err := volumeops.Volumes(s).FinishFilling(t.Context(), 2, "part", "w"); err != nil {
		t.Errorf("a complete import fails: %v", err)
	}
}
