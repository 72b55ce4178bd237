package state

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func shareImage(name string, tenants ...string) *pb.Command {
	return &pb.Command{Op: &pb.Command_ShareImage{ShareImage: &pb.ShareImage{Volume: name, Tenants: tenants}}}
}

func cloneImage(snapshot, name string) *pb.Command {
	return &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: "debian", Snapshot: snapshot, Name: name}}}
}

// withImage returns a cluster with the image debian, and the tenants acme, which has a key, and zeta.
func withImage(t *testing.T) *cluster {
	c := newCluster(t)
	c.raise(Format)
	for _, h := range []string{"host-1", "host-2", "host-3"} {
		c.ok(hasKeys(h, "acme"))
	}
	key := "acme"
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "acme", WrappedBy: &key, LogicalQuotaBytes: 1 << 30}}})
	c.ok(&pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "zeta"}}})
	c.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "debian", SizeBytes: 1 << 30, Replicas: 3, Tags: map[string]string{ImageTag: "file", "note": "private"}}}})
	v := c.ok(attach("debian", "host-1", false)).Volume
	c.snap("debian", ImageSnapshot)
	c.snap("debian", "private")
	c.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	return c
}

func sharedImagesOf(t *testing.T, c *cluster, tenant string) []*pb.Volume {
	rep := &pb.QueryReply{}
	page, _ := SharedImages(c.kv, tenant, "", rep)[0].Next(c.kv, nil, 1<<20)
	if err := proto.Unmarshal(page, rep); err != nil {
		t.Fatal(err)
	}
	return rep.Volumes
}

func TestTenantCanOnlyCloneASharedImage(t *testing.T) {
	c := withImage(t)
	if err := Narrow(c.kv, "acme", cloneImage(ImageSnapshot, "acme.a")); status.Of(err) != status.NotFound {
		t.Errorf("a clone of an image that is not shared: %v", err)
	}
	c.ok(shareImage("debian", "zeta", "acme"))
	seen := sharedImagesOf(t, c, "acme")
	if len(seen) != 1 || !slices.Equal(seen[0].SharedWith, []string{"acme"}) || len(seen[0].Layers) != 1 || len(seen[0].Tags) != 1 || seen[0].Tags[ImageTag] != "" {
		t.Errorf("the tenant sees %v", seen)
	}
	for _, cmd := range []*pb.Command{
		cloneImage("private", "acme.a"), removeVolume("debian", 0),
		{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{Volume: "debian", Name: ImageSnapshot}}},
		{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "debian", RemoveTags: []string{ImageTag}}}},
		{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "acme.vm", Volume: "debian"}}}},
	} {
		if err := Narrow(c.kv, "acme", cmd); status.Of(err) != status.NotFound {
			t.Errorf("%v: %v", cmd.Op, err)
		}
	}
	first, second := cloneImage(ImageSnapshot, "acme.a"), cloneImage(ImageSnapshot, "acme.b")
	for _, cmd := range []*pb.Command{first, second} {
		if err := Narrow(c.kv, "acme", cmd); err != nil {
			t.Fatal(err)
		}
	}
	if v := c.ok(first).Volume; v.Tenant != "acme" || v.WrappedBy != "acme" || len(v.SharedWith) > 0 {
		t.Errorf("the clone is %v", v)
	}
	c.refused(status.NoSpace, "tenant acme would have", second)
	c.audit()
}

func TestSharingAnImageEnds(t *testing.T) {
	zeta, none := "zeta", ""
	give := func(tenant *string) *pb.Command {
		return &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "debian", Tenant: tenant}}}
	}
	for name, cmds := range map[string][]*pb.Command{
		"unshared":           {shareImage("debian")},
		"shared with others": {shareImage("debian", "acme")},
		"deleted":            {removeVolume("debian", 1000)},
		"given away":         {give(&zeta), give(&none)},
		"a new tenant of the same name": {{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: zeta}}},
			{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: zeta}}}},
	} {
		c := withImage(t)
		c.ok(shareImage("debian", zeta))
		for _, cmd := range cmds {
			c.ok(cmd)
		}
		if err := Narrow(c.kv, zeta, cloneImage(ImageSnapshot, "zeta.a")); status.Of(err) != status.NotFound || len(sharedImagesOf(t, c, zeta)) > 0 {
			t.Errorf("%s: the tenant still has the image: %v", name, err)
		}
	}
}

func TestShareImageRefusals(t *testing.T) {
	old := newCluster(t)
	old.raise(6)
	old.refused(status.Unsupported, "unknown or missing operation", shareImage("debian", AllTenants))
	if err := CheckFormat(old.kv, shareImage("debian", AllTenants)); status.Of(err) != status.Unsupported {
		t.Errorf("before the upgrade is finished: %v", err)
	}
	c := withImage(t)
	c.refused(status.NotFound, "no tenant", shareImage("debian", "acne"))
	c.refused(status.NotFound, "no tenant", shareImage("debian", "acme", AllTenants))
	c.ok(cloneImage(ImageSnapshot, "plain"))
	c.refused(status.Invalid, "not an image", shareImage("plain", AllTenants))
	zeta := "zeta"
	c.ok(&pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: "debian", Tenant: &zeta}}})
	c.refused(status.Invalid, "belongs to tenant zeta", shareImage("debian", AllTenants))
}
