package leader

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// layoutRecorder notes the layouts that it is offered, and chooses the first stores.
type layoutRecorder struct {
	Placer
	offered [][][]ids.StoreID
}

func (p *layoutRecorder) PlaceChunks(req ChunkRequest) ([][]ids.StoreID, error) {
	var layout []ids.StoreID
	for _, s := range req.Stores[:req.Replicas] {
		layout = append(layout, s.ID)
	}
	p.offered = append(p.offered, req.Layouts)
	return [][]ids.StoreID{layout}, nil
}

func TestPlacerIsOfferedTheVolumesLayouts(t *testing.T) {
	kv, seq, placer := state.NewMem(), uint64(0), &layoutRecorder{}
	state.Apply(kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	apply := func(cmd *pb.Command) {
		t.Helper()
		seq++
		cmd.Session, cmd.Seq = "s", seq
		if r := state.Apply(kv, cmd); r.Status != 0 {
			t.Fatal(r.Detail)
		}
	}
	tn, store := New(Config{Placer: placer}), func(n int) ids.StoreID { return ids.StoreID(storeID(n)) }
	state.Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	for n := 1; n <= 3; n++ {
		host := fmt.Sprint("h", n)
		apply(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host}}}})
		apply(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeID(n), Host: host, Incarnation: 1, CapacityBytes: 100 << 30}}}})
		tn.hosts[host] = &beat{usage: map[string]*pb.StoreUsage{string(storeID(n)): {Condition: pb.StoreUsage_OK, CapacityBytes: 100 << 30}}}
	}
	apply(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 30, Replicas: 2}}})
	apply(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "h1", Session: "s"}}})
	move := &pb.MoveChunks{}
	for i := range uint32(2) {
		v := state.VolumeByName(kv, "v")
		op := &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{i}}
		if err := tn.place(kv, op, 0); err != nil {
			t.Fatal(err)
		}
		apply(&pb.Command{Op: &pb.Command_Allocate{Allocate: op}})
		move.Moves = append(move.Moves, &pb.ChunkMove{Index: i, Step: pb.ChunkMove_PLAN, From: storeID(2)})
	}
	v := state.VolumeByName(kv, "v")
	if err := PlaceMoves(kv, placer, v, move, tn.storeViews(kv, v, 0)); err != nil {
		t.Fatal(err)
	}
	// The second chunk can join the first, also when their replicas on store 2 move.
	if want := [][][]ids.StoreID{nil, {{store(1), store(2)}}, nil, {{store(3)}}}; !reflect.DeepEqual(placer.offered, want) {
		t.Errorf("the placer was offered %v, want %v", placer.offered, want)
	}
}
