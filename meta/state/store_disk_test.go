package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestStoreKeepsItsDiskAndSuccessor(t *testing.T) {
	c, old := newCluster(t), storeID(0)
	describe := &pb.Command{Op: &pb.Command_DescribeStore{DescribeStore: &pb.DescribeStore{Store: old, Disk: &pb.Disk{Serial: "S1"}, CapacityBytes: 2 << 40}}}
	retire := func(retired bool, next []byte) *pb.Command {
		return &pb.Command{Op: &pb.Command_RetireStore{RetireStore: &pb.RetireStore{Store: old, Retired: retired, Successor: next}}}
	}
	mayRemove := func(scope []byte) bool {
		task := &pb.Task{Scope: &pb.TaskScope{Stores: [][]byte{scope}}}
		return TaskMay(c.kv, task, &pb.Command{Op: &pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{Store: old}}}) == nil
	}
	c.raise(6)
	c.ok(retire(true, storeID(1))) // as an older leader would pass it on
	if CheckFormat(c.kv, describe) == nil || StoreByID(c.kv, old).Successor != nil || mayRemove(old) {
		t.Fatal("the new fields are used before their state version")
	}
	c.raise(7)
	if c.ok(describe); StoreByID(c.kv, old).CapacityBytes != 2<<40 || HostMay(c.kv, "host-2", &pb.Command{Op: describe.Op}, nil) == nil {
		t.Error("the capacity is not recorded, or another host may describe the store")
	}
	for _, bad := range [][]byte{old, storeID(9), {1}} {
		if c.do(retire(true, bad)).Status == 0 {
			t.Errorf("store %x is accepted as a successor", bad)
		}
	}
	c.ok(retire(true, storeID(1)))
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: old, Incarnation: 1, Host: "host-1"}}}})
	if s := StoreByID(c.kv, old); s.Disk.GetSerial() != "S1" || !mayRemove(old) || mayRemove(storeID(1)) {
		t.Errorf("after a restart of its host: %v", s)
	}
	if c.ok(retire(false, nil)); mayRemove(old) {
		t.Error("a store in service keeps its successor")
	}
}
