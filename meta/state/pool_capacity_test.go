package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestVolumeMaySpanTheStoresOfAHost(t *testing.T) {
	create := func(size uint64) *pb.Command {
		return &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: size, Replicas: 3}}}
	}
	c := newCluster(t)
	for i := range byte(3) {
		second := &pb.Store{Id: storeID(3 + i), Incarnation: 1, Host: "host-" + string('1'+i), CapacityBytes: 1 << 40}
		c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: second}}})
	}
	c.raise(6)
	c.rejected(create(2<<40), status.NoSpace) // as on the nodes of the previous release
	c.raise(7)
	c.rejected(create(3<<40), status.NoSpace, "hold 2 TiB")
	c.ok(create(2 << 40))
}
