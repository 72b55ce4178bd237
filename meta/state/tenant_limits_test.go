package state

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func byTenant(cmd *pb.Command) *pb.Command {
	cmd.NotAdmin, cmd.ByTenant = true, true
	return cmd
}

func TestTenantGetsItsKeyAndOneAnswerForOthers(t *testing.T) {
	c := newLimitsCluster(t)
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme"}))
	c.ok(commandOf(&pb.SetTenant{Tenant: "keyless"}))
	for tenant, want := range map[string]string{"acme": "acme", "keyless": "default"} {
		v := tenant + ".v"
		if got := c.ok(byTenant(encrypted(v, tenant, "default"))).Volume.WrappedBy; got != want {
			t.Errorf("volume %s has key %s", v, got)
		}
		c.ok(attach(v, "host-1", false))
		c.snap(v, "s")
		answers := map[string]bool{}
		for _, key := range []string{"globex", "missing"} {
			for _, cmd := range []*pb.Command{
				encrypted("w", tenant, key),
				commandOf(&pb.CloneVolume{Volume: v, Snapshot: "s", Name: "w", WrappedBy: key}),
				commandOf(&pb.UpdateVolume{Volume: v, WrappedBy: key}),
				commandOf(&pb.CreateTask{Task: &pb.Task{Kind: "restore", Summary: "restore", Tenant: tenant, Scope: &pb.TaskScope{Creates: true, Keys: []string{key}}}}),
			} {
				res := c.do(byTenant(cmd))
				if answers[res.Detail] = true; status.Kind(res.Status) != status.Permission {
					t.Errorf("%v: %v", cmd.Op, res)
				}
			}
		}
		if len(answers) != 1 {
			t.Errorf("tenant %s gets the answers %v", tenant, answers)
		}
	}
	c.ok(encrypted("chosen", "keyless", "globex")) // by an administrator
	c.rejected(beginRekey(c.volume("acme.v"), "globex"), status.Permission, "only with key acme")
}

// Volumes from before the tenant had a key keep working, and what is made from them gets the new key.
func TestTenantKeyThatIsSetLater(t *testing.T) {
	c := newLimitsCluster(t)
	c.ok(commandOf(&pb.UpdateVolume{Volume: "giftglobex", Tenant: new("globex")}))
	c.ok(commandOf(&pb.SetTenant{Tenant: "globex", WrappedBy: new("default")}))
	for _, cmd := range []*pb.Command{cloneOf("giftglobex", "s", "clone"), encrypted("seed", "globex", "globex")} {
		if v := c.ok(byTenant(cmd)).Volume; v.WrappedBy != "default" {
			t.Errorf("volume %s has key %s", v.Name, v.WrappedBy)
		}
	}
	c.ok(byTenant(rollback("giftglobex", "s")))
	if key, err := KeyForRekey(tenantNamed(c.kv, "globex"), c.volume("giftglobex"), "", true); key != "default" || err != nil {
		t.Errorf("a rekey chooses key %q: %v", key, err)
	}
}

func TestTenantQoSLimitsEachVolume(t *testing.T) {
	c := newLimitsCluster(t)
	own := &pb.Qos{IopsMax: 9000, IopsMin: 1000, BytesPerSecondMax: mib}
	c.ok(commandOf(&pb.UpdateVolume{Volume: "giftacme", Tenant: new("acme"), Qos: own}))
	v := c.ok(attach("giftacme", "host-1", false)).Volume
	if !proto.Equal(v.Qos, &pb.Qos{IopsMax: limitIOPS, IopsMin: limitIOPS, BytesPerSecondMax: mib}) || !proto.Equal(OwnQos(v), own) {
		t.Errorf("the gateway gets %v, and the volume's own limits are %v", v.Qos, OwnQos(v))
	}
	changes := NewOverlay(c.kv)
	Apply(changes, &pb.Command{Session: "s", Seq: c.seq + 1, Op: commandOf(&pb.SetTenant{Tenant: "acme", IopsMax: new(uint64(0))}).Op})
	if got := Leaving(changes, c.volume("giftacme")).Qos; !proto.Equal(got, own) {
		t.Errorf("without the tenant's limit the volume has %v", got)
	}
	all := false
	changes.Sum(func(k, old, val []byte) {
		all = all || proto.Equal(Hint(k, old, val), &pb.Change{What: &pb.Change_Volume{}})
	})
	if !all {
		t.Error("hosts are not told to reload their attached snapshots")
	}
	c.rejected(commandOf(&pb.SetTenant{Tenant: "acme", BytesPerSecondMax: new(uint64(1))}), status.Invalid, "64K")
}

func TestTenantOverALoweredLimitCanStillWork(t *testing.T) {
	c := newLimitsCluster(t)
	c.ok(encrypted("g1", "globex", ""))
	c.ok(encrypted("g2", "globex", ""))
	c.ok(commandOf(&pb.SetTenant{Tenant: "globex", VolumeQuota: new(uint64(1))}))
	c.rejected(encrypted("g3", "globex", ""), status.NoSpace, "tenant globex would have 3 volumes, over its quota of 1")
	c.ok(resize("g1", 2<<30))
	c.ok(removeVolume("g1", 60))
	c.ok(undelete("g1", ""))
}

// Nodes of the second release apply the same log, so its rules hold until the upgrade is finished.
func TestTenantLimitsBeginWithVersion7(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	for _, h := range Hosts(c.kv) {
		c.ok(hasKeys(h.Name, "default", "acme"))
	}
	set := commandOf(&pb.SetTenant{Tenant: "acme", WrappedBy: new("acme"), LogicalQuotaBytes: 2 << 30, VolumeQuota: new(uint64(1))})
	if err := CheckFormat(c.kv, set); status.Of(err) != status.Unsupported {
		t.Errorf("limits before version 7: %v", err)
	}
	c.ok(set)
	c.ok(byTenant(encrypted("v", "acme", "default")))
	c.ok(commandOf(&pb.UpdateVolume{Volume: "v", Qos: &pb.Qos{IopsMax: 5}}))
	c.ok(attach("v", "host-1", false))
	c.snap("v", "s")
	if w := c.ok(cloneOf("v", "s", "w")).Volume; w.WrappedBy != "default" || w.Qos != nil || tenantNamed(c.kv, "acme").Snapshots != 0 {
		t.Errorf("in version 6 the clone is %v, and the tenant %v", w, tenantNamed(c.kv, "acme"))
	}
	c.rejected(encrypted("x", "acme", ""), status.NoSpace, "over its quota of 2 GiB")
	if c.raise(Format); tenantNamed(c.kv, "acme").Snapshots != 1 {
		t.Errorf("after the upgrade the tenant is %v", tenantNamed(c.kv, "acme"))
	}
}
