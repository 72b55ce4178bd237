package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func dropVMWithDisks() *pb.Command { return commandOf(&pb.DeleteVM{Name: webVM, Disks: true}) }

// The disks are empty, so the minimum undelete period would not keep them by themselves.
func TestDisksLastAsLongAsTheirDeletedVM(t *testing.T) {
	c := newVMCluster(t)
	c.raise(Format)
	res := c.ok(byOperator(dropVMWithDisks()))
	if len(res.Volumes) != 5 {
		t.Fatal(res.Volumes)
	}
	for _, v := range res.Volumes {
		if v.PurgeUnixNs != res.DeletedVm.GetPurgeUnixNs() {
			t.Errorf("%v outlasts %v", res.DeletedVm, v)
		}
	}
	if vm := c.ok(undeleteVM(&pb.UndeleteVM{Vm: webVM})).Vm; len(VolumesOf(vm)) != 5 {
		t.Error(vm)
	}
}

func TestOneObstacleKeepsTheVMAndAllDisks(t *testing.T) {
	other := func(c vmCluster) {
		c.ok(commandOf(&pb.PutVM{Create: true, Vm: &pb.VM{Name: "acme.other", Volume: "acme.data", Cpus: 1, Desired: "stopped", Needs: &pb.VMNeeds{Tenant: "acme"}}}))
	}
	for says, prepare := range map[string]func(c vmCluster){
		"is a disk of VM acme.other": other,
		"disk of a deleted VM":       func(c vmCluster) { other(c); c.ok(dropVM("acme.other", 60)) },
		"does not belong": func(c vmCluster) {
			v := VolumeByName(c.kv, "acme.data")
			v.Tenant = ""
			put(c.kv, key(tVolume, v.Id), v)
		},
	} {
		c := newVMCluster(t)
		c.raise(Format)
		prepare(c)
		c.rejected(dropVMWithDisks(), status.Held, says)
		if VMByName(c.kv, webVM) == nil || VolumeByName(c.kv, webVM) == nil || len(DeletedVolumes(c.kv)) > 0 {
			t.Errorf("%s: something is gone", says)
		}
	}
}
