package state

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// young returns a cluster with the given number of hosts, each with one store.
func young(t *testing.T, hosts int, format uint32) *cluster {
	c := &cluster{t: t, kv: NewMem()}
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Audit: true, Format: format}}})
	c.raw(&pb.Command{Session: "s", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	for i := range hosts {
		c.grow(i)
	}
	return c
}

func (c *cluster) grow(i int) {
	c.t.Helper()
	name := fmt.Sprintf("host-%d", i+1)
	c.ok(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name, DataAddr: name + ":1"}}}})
	c.ok(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: storeID(byte(i)), Incarnation: 1, Host: name, CapacityBytes: 1 << 40}}}})
}

// more does what the leader does when the given number of failure domains have space.
func (c *cluster) more(domains int) {
	c.t.Helper()
	op := &pb.Housekeeping{}
	for _, v := range Wanting(c.kv, 0, 100) {
		if m := MoreCopies(c.kv, v, domains, 0); m != nil {
			op.MoreCopies = append(op.MoreCopies, m)
		}
	}
	if len(op.MoreCopies) == 0 {
		return
	}
	if res := c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: op}}); res.Status != 0 {
		c.t.Fatal(res.Detail)
	}
}

func (c *cluster) copies(name string, has, wanted uint32) {
	c.t.Helper()
	if v := c.volume(name); v.Replicas != has || v.ReplicasWanted != wanted {
		c.t.Errorf("volume %s has %d replicas and wants %d, not %d and %d", name, v.Replicas, v.ReplicasWanted, has, wanted)
	}
}

// A volume without an explicit count gets three replicas as soon as there are enough hosts.
func TestDefaultReplicaCountGrowsWithHosts(t *testing.T) {
	c := young(t, 1, Format)
	plain := func(name string) *pb.Command {
		cmd := create(name)
		cmd.GetCreateVolume().Replicas = 0
		return cmd
	}
	chosen := func(name string) *pb.Command {
		cmd := create(name)
		cmd.GetCreateVolume().Replicas = 1
		return cmd
	}
	c.ok(plain("v"))
	c.ok(chosen("chosen"))
	c.ok(&pb.Command{Op: &pb.Command_CreateVolumes{CreateVolumes: &pb.CreateVolumes{Like: plain("").GetCreateVolume(), Names: []string{"a", "b"}}}})
	thick := plain("thick")
	thick.GetCreateVolume().Thick = true
	c.ok(thick)
	quota := plain("quota")
	quota.GetCreateVolume().Tenant = "acme"
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", PhysicalQuotaBytes: 2 * 64 << 20}}})
	c.ok(quota)
	v := c.ok(attach("quota", "host-1", false)).Volume
	one := allocate(v, v.Epoch, 0)
	one.GetAllocate().Chunks[0].Stores = [][]byte{storeID(0)}
	c.ok(one)
	for _, name := range []string{"v", "a", "b", "thick", "quota"} {
		c.copies(name, 1, 3)
	}
	c.copies("chosen", 1, 0)
	c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "b", KeepSeconds: 60}}})

	c.grow(1)
	c.more(1) // it is not up yet
	c.copies("v", 1, 3)
	before := c.volume("v").Revision
	c.more(2)
	c.copies("v", 2, 3)
	if c.volume("v").Revision == before {
		t.Error("an allocation placed for one copy would still be taken")
	}
	c.grow(2)
	c.more(3)
	for _, name := range []string{"v", "a", "thick"} {
		c.copies(name, 3, 0)
	}
	if p := PoolOf(c.kv); p.ThickBytes != 3<<30 {
		t.Errorf("%d bytes are set aside for three copies of 1 GiB", p.ThickBytes)
	}
	c.copies("chosen", 1, 0)
	c.copies("quota", 2, 3) // a third replica would exceed the quota
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme"}}})
	c.ok(&pb.Command{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: "b"}}})
	c.more(3)
	c.copies("quota", 3, 0)
	c.copies("b", 3, 0)
	if left := Wanting(c.kv, 0, 10); len(left) != 0 {
		t.Errorf("still noted as wanting: %v", left)
	}
}

// An explicit replica count stays. A clone inherits its parent's wanted count.
func TestExplicitReplicaCountStays(t *testing.T) {
	c := young(t, 2, Format)
	cmd := create("v")
	cmd.GetCreateVolume().Replicas = 0
	c.ok(cmd)
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch}}})
	c.ok(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: v.Id, SizeBytes: v.SizeBytes}}}}})
	c.ok(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "s", Name: "w"}}})
	c.copies("w", 2, 3)
	c.ok(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "v", Replicas: 2}}})
	if res := c.do(&pb.Command{Op: &pb.Command_SetReplicas{SetReplicas: &pb.SetReplicas{Volume: "w", Replicas: 3}}}); status.Kind(res.Status) != status.NoSpace {
		t.Errorf("three copies on two hosts: %v", res)
	}
	c.grow(2)
	c.more(3)
	c.copies("v", 2, 0)
	c.copies("w", 3, 0)
	c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "w"}}})

	old := young(t, 2, 5) // while any node runs the older version, all behave like it
	cmd = create("v")
	cmd.GetCreateVolume().Replicas = 0
	old.ok(cmd)
	old.copies("v", 2, 0)
}
