package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A clone for another tenant does not use its parent's wrapping key, must be copied before it can
// have a snapshot, and is then flattened.
func TestCloneAcrossTenantsIsCopied(t *testing.T) {
	c := newCluster(t)
	clone := func(name, tenant, key string) *pb.Command {
		return &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "v", Snapshot: "gold", Name: name, Tenant: &tenant, WrappedBy: key}}}
	}
	if err := CheckFormat(c.kv, clone("k", "zeta", "")); status.Of(err) != status.Unsupported {
		t.Errorf("before version 6: %v", err)
	}
	c.raise(Format)
	for _, h := range []string{"host-1", "host-2", "host-3"} {
		c.ok(hasKeys(h, "acme", "zeta", "default"))
	}
	for _, tenant := range []string{"acme", "zeta"} {
		c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: tenant, WrappedBy: &tenant}}})
	}
	c.ok(encrypted("v", "acme", ""))
	c.ok(attach("v", "host-1", false))
	c.snap("v", "gold")
	for _, x := range []struct {
		tenant, key, by string
		parts           bool
	}{{"acme", "", "acme", false}, {"zeta", "", "zeta", true}, {"", "", "default", true}, {"zeta", "acme", "acme", true}} {
		name := "k-" + x.by + x.tenant
		if k := c.ok(clone(name, x.tenant, x.key)).Volume; k.Tenant != x.tenant || k.WrappedBy != x.by || k.Parting != x.parts {
			t.Errorf("a clone for %q: %v", x.tenant, k)
		}
	}
	c.refused(status.NotFound, `no host has an encryption key "nobody"`, clone("x", "zeta", "nobody"))
	c.refused(status.NotFound, "no tenant zetta, and other tenants have quotas or encryption keys", clone("x", "zetta", ""))

	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "zeta", PhysicalQuotaBytes: 64 << 20}}})
	c.ok(allocate(c.volume("v"), 1, 0))
	c.refused(status.NoSpace, "including replicas", clone("x", "zeta", "")) // the copy could never finish
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "zeta"}}})

	k := c.ok(attach("k-zetazeta", "host-1", false)).Volume
	cut := &pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: k.Id, Epoch: k.Epoch, Current: k.Top}}}
	c.refused(status.Held, "still being copied", cut)
	flat := c.ok(&pb.Command{Op: &pb.Command_FlattenVolume{FlattenVolume: &pb.FlattenVolume{VolumeId: k.Id, Epoch: k.Epoch}}}).Volume
	if flat.Parting || flat.Origin != nil {
		t.Errorf("when it is copied: %v", flat)
	}
	c.ok(cut)

	same, zeta := "k-acmeacme", "zeta" // a same-tenant clone is moved to another tenant
	c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: same, Tenant: &zeta}}})
	if !c.volume(same).Parting {
		t.Error("a clone that was given away goes on reading with its old tenant's key")
	}
	c.refused(status.Held, "being copied; it will be flattened", &pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "v", Name: "gold"}}})
}
