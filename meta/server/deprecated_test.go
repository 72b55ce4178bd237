package server

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestDeprecatedLeaseTable(t *testing.T) {
	table, now := NewLeaseTable(0), time.Hour
	first, second := &pb.Volume{Id: 1, Epoch: 1, HolderHost: "a"}, &pb.Volume{Id: 1, Epoch: 2, HolderHost: "b", Moved: true}
	granted, end := table.Grant(1, 1, "a", now), table.Held(first, now)
	if !granted || end < now+table.Length() {
		t.Fatalf("granted: %v, until %v", granted, end)
	}
	if at := table.Attached(second, first, false, now); at != end || table.Clear(second) != end {
		t.Fatalf("the next attach waits until %v, want %v", at, end)
	}
	table.Handed(&pb.Volume{Id: 1, Epoch: 3, HolderHost: "c"}, now)
	if table.Grant(1, 2, "b", now) {
		t.Fatalf("an epoch got a lease after its handover")
	}
}

// firstCandidate places a replica on the first store that it is offered.
type firstCandidate struct{ Placer }

func (firstCandidate) PlaceChunks(req ChunkRequest) ([][]ids.StoreID, error) {
	if len(req.Stores) == 0 {
		return nil, status.NoSpace
	}
	return [][]ids.StoreID{{req.Stores[0].ID}}, nil
}

func TestDeprecatedPlaceMoves(t *testing.T) {
	kv, from, to := state.NewMem(), ids.StoreID{1}, ids.StoreID{2}
	state.Apply(kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	for i, cmd := range []*pb.Command{
		{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: "h1"}}}},
		{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: from[:], Host: "h1", CapacityBytes: 1 << 40}}}},
		{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 30, Replicas: 1}}},
		{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h1", Session: "s"}}},
	} {
		cmd.Session, cmd.Seq = "s", uint64(i+1)
		if res := state.Apply(kv, cmd); res.Status != 0 {
			t.Fatalf("%v: %v", cmd, res)
		}
	}
	v := state.VolumeByName(kv, "v")
	allocate := &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0}, Chunks: []*pb.Chunk{{Stores: [][]byte{from[:]}}}}
	if res := state.Apply(kv, &pb.Command{Session: "s", Seq: 5, Op: &pb.Command_Allocate{Allocate: allocate}}); res.Status != 0 {
		t.Fatal(res)
	}
	op := &pb.MoveChunks{VolumeId: v.Id, Moves: []*pb.ChunkMove{{Step: pb.ChunkMove_PLAN}}}
	stores := []StoreView{{ID: from, Domain: "h1", Up: true, CapacityBytes: 1 << 40}, {ID: to, Domain: "h2", Up: true, CapacityBytes: 1 << 40}}
	if err := PlaceMoves(kv, firstCandidate{}, op, stores); err != nil || ids.StoreID(op.Moves[0].To) != to {
		t.Fatalf("got %v, %v", op, err)
	}
	if err := PlaceMoves(kv, firstCandidate{}, op, stores[:1]); status.Of(err) != status.NoSpace {
		t.Fatalf("without a second host: %v", err)
	}
}
