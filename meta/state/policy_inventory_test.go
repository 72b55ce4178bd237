package state

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Without the disk in its scope, every run of the VM would be refused.
func TestInventoryHasADiskThatAnOlderVersionStoredByID(t *testing.T) {
	c := newTaskCluster(t)
	data := c.ok(create("data")).Volume
	put(c.kv, key(tVM, "old"), &pb.VM{Name: "old", Volume: "v", Disks: []string{idName(data.Id)}, Desired: "stopped"})
	if got := Inventory(c.kv).VMs[0].VolumeIDs(); !slices.Equal(got, []uint64{1, data.Id}) {
		t.Errorf("the VM's volumes are %v", got)
	}
}

func TestTenantThatAPolicyKeepsLosesNoDeletedVolume(t *testing.T) {
	c := newTaskCluster(t)
	tpm := create("acme.tpm")
	tpm.GetCreateVolume().Tenant, tpm.GetCreateVolume().Tags = "acme", map[string]string{AuxiliaryTag: "acme.vm"}
	c.ok(tpm)
	c.ok(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "acme.tpm", KeepSeconds: 3600}}})
	p := &pb.ProtectionPolicy{Name: "acme.p", Tenant: "acme", Selector: &pb.PolicySelector{All: true}, EverySeconds: 3600, Keep: map[string]uint32{"last": 1}}
	c.ok(&pb.Command{Op: &pb.Command_PutPolicy{PutPolicy: &pb.PutPolicy{Policy: p}}})
	c.refused(status.Held, "policy acme.p", &pb.Command{Op: &pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{Tenant: "acme"}}})
	if len(DeletedVolumes(c.kv)) != 1 {
		t.Error("the refused command has purged the volume")
	}
}
