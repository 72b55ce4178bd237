package server

import (
	"context"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fullHost reports a configurable usage for volume 1.
type fullHost struct {
	pb.UnimplementedHostControlServer
	live atomic.Uint64
}

// HostStatus implements pb.HostControlServer.
func (h *fullHost) HostStatus(context.Context, *pb.HostStatusRequest) (*pb.HostStatusReply, error) {
	return &pb.HostStatusReply{Volumes: []*pb.VolumeUsage{{VolumeId: 1, LiveBytes: h.live.Load()}}}, nil
}

// A tenant that exceeds its quota through overwritten data in snapshots gets no new snapshot or
// chunk until its usage drops.
func TestQuotaCountsSnapshotData(t *testing.T) {
	ctx := t.Context()
	s, err := solo(t, t.TempDir(), nil)
	if err != nil {
		t.Fatal(err)
	}
	c, h, l, g := soloClient(t, s), &fullHost{}, listen(t, "127.0.0.1:0"), grpc.NewServer()
	pb.RegisterHostControlServer(g, h)
	go func() { _ = g.Serve(l) }()
	t.Cleanup(g.Stop)
	must(t, ctx, c, &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h", DataAddr: "h:1", ControlAddr: l.Addr().String(), Features: state.Features()}}}})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: make([]byte, 16), Incarnation: 1, Host: "h", CapacityBytes: 1 << 40}}}})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", PhysicalQuotaBytes: 1 << 30}}})
	must(t, ctx, c, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 30, Replicas: 1, Tenant: "acme"}}})
	v := must(t, ctx, c, &pb.Command{Op: &pb.Command_Attach{Attach: attach("v", "h", "gw")}}).Volume
	for index, x := range []struct {
		live uint64
		want status.Kind
	}{{1 << 30, status.OK}, {1<<30 + 1, status.NoSpace}, {1 << 20, status.OK}} {
		if rep, err := s.Renew(ctx, &pb.RenewRequest{Host: "h", Session: "gw", Usage: []*pb.StoreUsage{{Store: make([]byte, 16), CapacityBytes: 1 << 40, Condition: pb.StoreUsage_OK}}}); err != nil || rep.Status != 0 {
			t.Fatal(rep, err)
		}
		h.live.Store(x.live)
		if err := s.measureLive(nil, linux.SinceBoot()); err != nil {
			t.Fatal(err)
		}
		if rep, err := c.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}}); err != nil || rep.Tenants[0].GetStoredBytes() != x.live {
			t.Errorf("%d bytes live: the tenant is listed as %v: %v", x.live, rep.GetTenants(), err)
		}
		res, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{uint32(index)}}}})
		if status.Of(err) != x.want {
			t.Errorf("%d bytes live: a chunk: %v", x.live, err)
		}
		if err == nil {
			v = res.Volume
		}
		_, err = c.Do(ctx, &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: v.Top}}})
		if status.Of(err) != x.want {
			t.Errorf("%d bytes live: a snapshot: %v", x.live, err)
		}
	}
}
