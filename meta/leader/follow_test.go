package leader_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func raised(t *testing.T, formats ...uint32) *cluster {
	c := &cluster{t: t, kv: state.NewMem(), now: time.Hour}
	cmds := []*pb.Command{{Session: "admin", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}}
	for _, format := range formats {
		cmds = append(cmds, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: format}}})
	}
	for _, cmd := range cmds {
		if _, err := c.Commit(cmd); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

func TestDataFollowsOnlyInNewClusters(t *testing.T) {
	if got := state.PlacementOf(raised(t, state.Format).kv).Rebalance; got != state.RebalanceFollow {
		t.Errorf("a new cluster has %q", got)
	}
	for _, release := range []uint32{5, 6} {
		if got := state.PlacementOf(raised(t, release, state.Format).kv).Rebalance; got != "" {
			t.Errorf("a cluster from state version %d has %q", release, got)
		}
	}
}

func TestDataFollowsWithinItsLimits(t *testing.T) { dataFollows(t, "") }

func TestDataFollowsGatewayOfExternalClient(t *testing.T) { dataFollows(t, "kubernetes@b#1-2") }

// A VM on host b, or a client through that host, reads 64 chunks that are on host a.
func dataFollows(t *testing.T, client string) {
	const chunks, chunkBytes, atOnce = 64, 64 << 20, 4
	c := raised(t, state.Format)
	c.do(&pb.Command{Op: &pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{Placement: &pb.Placement{
		Rebalance: state.RebalanceFollow, BytesAtOnce: atOnce * chunkBytes, BytesPerSecond: chunkBytes / 4}}}})
	store := func(host string) []byte { return bytes.Repeat([]byte(host), 16) }
	for _, h := range []string{"a", "b"} {
		c.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: h, Cpus: 4, MemoryBytes: 1 << 30}}}})
		c.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: store(h), Incarnation: 1, Host: h, CapacityBytes: 1 << 40}}}})
	}
	c.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: chunks * chunkBytes, ChunkBytes: chunkBytes, Replicas: 1}}})
	v := c.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "b", Session: "gateway", Client: client}}}).Volume
	allocate, heat := &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision}, &pb.VolumeHeat{VolumeId: v.Id}
	for i := range uint32(chunks) {
		allocate.Indices, allocate.Chunks = append(allocate.Indices, i), append(allocate.Chunks, &pb.Chunk{Index: i, Stores: [][]byte{store("a")}})
		heat.Chunks = append(heat.Chunks, &pb.ChunkHeat{Index: i, Read: float32(i+1) * (1 << 20)})
	}
	c.do(&pb.Command{Op: &pb.Command_Allocate{Allocate: allocate}})
	if client == "" {
		vm := c.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "web", Volume: "v", Cpus: 1, MemoryBytes: 1 << 20, Desired: "stopped"}}}}).Vm
		c.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: vm.Revision, Host: "b", Desired: "running"}}})
	}
	c.elect("first")

	// second lets a second pass, and returns the moves that host b is asked for.
	second := func() (wishes []*pb.ChunkWish) {
		c.now += time.Second
		for _, h := range []string{"a", "b"} {
			req := &pb.RenewRequest{Host: h, Session: "gateway", Usage: []*pb.StoreUsage{{Store: store(h), Condition: pb.StoreUsage_OK}}}
			if h == "b" {
				req.Leases, req.Heat = []*pb.Lease{{VolumeId: v.Id, Epoch: v.Epoch}}, []*pb.VolumeHeat{heat}
			}
			rep, err := c.term.Renew(req, c.now)
			if err != nil {
				t.Fatal(err)
			}
			for _, w := range rep.Wishes {
				wishes = append(wishes, w.Wishes...)
			}
		}
		if err := c.term.Rebalance(c.now); err != nil {
			t.Fatal(err)
		}
		return wishes
	}
	var wishes []*pb.ChunkWish
	for range 60 {
		wishes = second()
	}
	if len(wishes) != atOnce || wishes[0].Index != chunks-1 {
		t.Fatalf("while no move finishes, it asks for %v; want the %d hottest chunks", wishes, atOnce)
	}
	moved := map[uint32]bool{}
	for range 100 {
		for _, w := range second() {
			for _, step := range []pb.ChunkMove_Step{pb.ChunkMove_PLAN, pb.ChunkMove_DONE} {
				c.do(&pb.Command{Op: &pb.Command_MoveChunks{MoveChunks: &pb.MoveChunks{VolumeId: v.Id, Epoch: v.Epoch, Revision: state.VolumeByID(c.kv, v.Id).Revision,
					Moves: []*pb.ChunkMove{{Index: w.Index, From: w.From, To: w.To, ToIncarnation: 1, Step: step, Wish: true}}}}})
			}
			moved[w.Index] = true
		}
	}
	if least, most := 100/4, 100/4+2*atOnce; len(moved) < least || len(moved) > most {
		t.Errorf("%d chunks moved in 100 s at a quarter of a chunk per second, want %d to %d", len(moved), least, most)
	}
}
