package leader

import (
	"fmt"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// A retired store is offered as a last resort for new chunks once every node supports that. Neither
// it nor a nearly full store is offered for replicas of existing chunks.
func TestPlacementOfRetiredAndFullStores(t *testing.T) {
	kv, seq := state.NewMem(), uint64(0)
	state.Apply(kv, &pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	apply := func(cmd *pb.Command) {
		t.Helper()
		seq++
		cmd.Session, cmd.Seq = "s", seq
		if r := state.Apply(kv, cmd); r.Status != 0 {
			t.Fatal(r.Detail)
		}
	}
	tn := New(Config{})
	for i, live := range []uint64{10, 10, 89, 91} {
		host, id := fmt.Sprintf("h%d", i+1), storeID(i+1)
		apply(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: host}}}})
		apply(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: id, Host: host, Incarnation: 1, CapacityBytes: 100 << 30}}}})
		tn.hosts[host] = &beat{usage: map[string]*pb.StoreUsage{string(id): {Condition: pb.StoreUsage_OK, CapacityBytes: 100 << 30, LiveBytes: live << 30}}}
	}
	apply(&pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: storeID(1), Retired: true}}})
	v := &pb.Volume{Domain: "host"}
	apply(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
	got := tn.storeViews(kv, v, 0)
	if len(got) != 4 || !got[0].Drained || got[1].Drained {
		t.Errorf("the retired store is not there as the last resort: %+v", got)
	}
	copies := placesFor(kv, v, &pb.Chunk{}, nil, got)
	if len(copies) != 2 || copies[0].Host != "h2" || copies[1].Host != "h3" {
		t.Errorf("copies may go to %+v", copies)
	}

	tn.hosts["h2"].usage[string(storeID(2))].TableFull = true
	if s := tn.storeViews(kv, v, 0)[1]; s.UsedBytes < s.CapacityBytes {
		t.Errorf("a store with a full table has room for another volume: %+v", s)
	}
	v.Members = []*pb.Member{{Store: storeID(2), InSync: true}}
	if s := tn.storeViews(kv, v, 0)[1]; !s.takesCopies() {
		t.Errorf("a store with a full table has no room for a volume that it has: %+v", s)
	}
}

// A store without free space counts as full, not as down, so an allocation fails with no space
// instead of waiting for it.
func TestFullStoreCountsAsUp(t *testing.T) {
	const size = 100 << 30
	for _, c := range []struct {
		u    *pb.StoreUsage
		up   bool
		used uint64
	}{
		{&pb.StoreUsage{Condition: pb.StoreUsage_OK, CapacityBytes: size, LiveBytes: 10 << 30}, true, 10 << 30},
		{&pb.StoreUsage{Condition: pb.StoreUsage_OK, CapacityBytes: size, LiveBytes: 10 << 30, RoomBytes: proto.Uint64(85 << 30)}, true, 10 << 30},
		{&pb.StoreUsage{Condition: pb.StoreUsage_OK, CapacityBytes: size, LiveBytes: 10 << 30, RoomBytes: proto.Uint64(5 << 30), RoomBelow: true}, true, 90 << 30},
		{&pb.StoreUsage{Condition: pb.StoreUsage_OK, CapacityBytes: size, LiveBytes: 80 << 30, RoomBytes: proto.Uint64(0)}, true, 95 << 30},
		{&pb.StoreUsage{State: "no room: the file system under the store is full", Condition: pb.StoreUsage_NO_SPACE, CapacityBytes: size, LiveBytes: 10 << 30}, true, 95 << 30},
		{&pb.StoreUsage{State: "failed: i/o error", Condition: pb.StoreUsage_FAILED, CapacityBytes: size}, false, 0},
		{&pb.StoreUsage{State: "hung: for 30 s", Condition: pb.StoreUsage_HUNG, CapacityBytes: size}, false, 0},
		{&pb.StoreUsage{Condition: pb.StoreUsage_OK, SlowIo: true, CapacityBytes: size}, true, 0},
		{nil, false, 0},
	} {
		b := &beat{usage: map[string]*pb.StoreUsage{"s": c.u}}
		if u, up := storeUp(b, true, []byte("s")); up != c.up || inUse(u) != c.used {
			t.Errorf("%v: up %v, %d GiB in use", c.u, up, inUse(u)>>30)
		}
	}
}
