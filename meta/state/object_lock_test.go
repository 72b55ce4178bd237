package state

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestObjectLockIsALease(t *testing.T) {
	c := newCluster(t)
	c.raise(8)
	c.ok(create("v"))
	for i, step := range []struct {
		at      time.Duration
		attempt string
		release bool
		want    status.Kind
	}{{0, "a", false, status.OK}, {1, "b", true, status.Held}, {RequestLease - 1, "a", false, status.OK}, {RequestLease, "b", false, status.Held},
		{2 * RequestLease, "b", false, status.OK}, {0, "a", false, status.Held}, {0, "b", true, status.OK}, {0, "c", false, status.OK}} {
		op := &pb.LockObject{Kind: "volume", Name: "v", Attempt: []byte(step.attempt), Release: step.release}
		if res := c.doAt(step.at, &pb.Command{Op: &pb.Command_LockObject{LockObject: op}}); status.Kind(res.Status) != step.want {
			t.Errorf("step %d: %v", i, res)
		}
	}
	for _, kind := range []string{"volume", "host"} {
		if (scope{c.kv, "acme"}).lock(&pb.LockObject{Kind: kind, Name: "v", Attempt: []byte("d")}) == nil {
			t.Errorf("a tenant may lock a %s of the cluster", kind)
		}
	}
}

func TestLockReservesItsName(t *testing.T) {
	always := func(cmd *pb.Command) func(vmCluster) *pb.Command { return func(vmCluster) *pb.Command { return cmd } }
	for what, test := range map[string]struct {
		kind, name, snapshot string
		take                 func(vmCluster) *pb.Command
	}{
		"create":                  {"volume", "gone", "", always(create("gone"))},
		"rename":                  {"volume", "gone", "", always(commandOf(&pb.RenameVolume{Volume: "v", Name: "gone"}))},
		"clone":                   {"volume", "gone", "old", always(cloneOf("base", "s", "gone"))},
		"undelete":                {"volume", "gone", "", always(commandOf(&pb.UndeleteVolume{Volume: "deleted", Name: "gone"}))},
		"VM":                      {"VM", "gone", "", always(putVM(&pb.VM{Name: "gone", Volume: "v", Desired: "stopped"}, true))},
		"network":                 {"network", "gone", "", always(commandOf(&pb.PutNetwork{Network: &pb.Network{Name: "gone", Bridge: "br1"}}))},
		"tenant":                  {"tenant", "gone", "", always(commandOf(&pb.SetTenant{Tenant: "gone"}))},
		"a tenant's first volume": {"tenant", "gone", "", always(commandOf(&pb.CreateVolume{Name: "x", SizeBytes: 1 << 20, Tenant: "gone"}))},
		"host":                    {"host", "gone", "", always(registerHost(&pb.Host{Name: "gone", DataAddr: "gone:1"}))},
		"target":                  {"notification target", "gone", "", always(commandOf(&pb.PutNotifyTarget{Target: &pb.NotifyTarget{Name: "gone", Kind: "mail"}}))},
		"policy": {"policy", "gone", "", always(commandOf(&pb.PutPolicy{Policy: &pb.ProtectionPolicy{Name: "gone",
			Selector: &pb.PolicySelector{All: true}, EverySeconds: 3600, Keep: map[string]uint32{"hourly": 2}}}))},
		"repository": {"repository", "nas", "", always(putRepositoryOf(func(*pb.Repository) {}))},
		"snapshot": {"volume", "base", "gone", func(c vmCluster) *pb.Command {
			v := c.volume("base")
			c.ok(prepare(v, v.Top))
			return nameCuts("gone", &pb.Cut{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes})
		}},
		"VM snapshot": {"VM", webVM, "gone", func(c vmCluster) *pb.Command { cmd, _ := c.cutVM("gone", ""); return cmd }},
	} {
		t.Run(what, func(t *testing.T) {
			c := newVMCluster(t)
			c.raise(reservedNamesFormat)
			for _, cmd := range []*pb.Command{create("v"), create("base"), attach("base", "host-1", false), create("deleted"),
				commandOf(&pb.DeleteVolume{Volume: "deleted", KeepSeconds: 3600})} {
				c.ok(cmd)
			}
			lock := func(attempt string, shared, release bool) {
				c.ok(commandOf(&pb.LockObject{Kind: test.kind, Name: test.name, Snapshot: test.snapshot, Attempt: []byte(attempt), Shared: shared, Release: release}))
			}
			lock("a", false, false)
			c.snap("base", "s") // other names stay free
			take := test.take(c)
			c.rejected(take, status.Held, "conditional request")
			lock("b", true, false)
			lock("a", false, true)
			c.rejected(take, status.Held, "conditional request")
			if res := c.doAt(RequestLease, take); status.Kind(res.Status) == status.Held {
				t.Errorf("after the lease: %s", res.Detail)
			}
		})
	}
}

func TestLockedObjectCanBeChanged(t *testing.T) {
	c := newVMCluster(t)
	c.raise(reservedNamesFormat)
	for kind, name := range map[string]string{"VM": webVM, "network": "lan", "tenant": "acme", "host": "host-1"} {
		c.ok(commandOf(&pb.LockObject{Kind: kind, Name: name, Attempt: []byte("a")}))
	}
	c.edit(func(vm *pb.VM) { vm.Cpus++ })
	c.ok(c.network("acme"))
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme"}))
	c.ok(registerHost(HostByName(c.kv, "host-1")))
}
