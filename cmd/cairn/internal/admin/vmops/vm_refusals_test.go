package vmops

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUsedTPMIsNotDeletedUnasked(t *testing.T) {
	ctx := t.Context()
	s, c := admintest.WithFixedCluster(t, admintest.OneGuest("", 1))
	c.Refused("--delete-tpm", VMs(s).Remove(ctx, RemoveVM{VM: "web", Now: true}))
	c.Refused("only key", VMs(s).setDevices(ctx, "web", VMDevices{TPM: new(false)}))
	c.Refused("only key", VMs(s).addDevice(ctx, "web", "spare", state.RoleTPM))
	if last := c.Accepted(VMs(s).RemoveDisk(ctx, RemoveVMDisk{VM: "web", Volume: "tpm"})); !slices.Contains(last.GetUpdateVolume().GetRemoveTags(), state.AuxiliaryTag) {
		t.Errorf("the TPM state does not stay as an ordinary volume: %v", last)
	}
	c.Accepted(VMs(s).Remove(ctx, RemoveVM{VM: "web", DeleteTPM: true}))

	s, c = admintest.WithFixedCluster(t, admintest.OneGuest("", 0))
	c.Accepted(VMs(s).Remove(ctx, RemoveVM{VM: "web"}))
}

func TestCloneKeepsSecretsFromAnotherTenant(t *testing.T) {
	has := admintest.OneGuest("", 1)
	s, c := admintest.WithFixedCluster(t, has)
	snap := &pb.VMSnapshot{Name: "s", Vm: has.Vms[0]}
	for _, v := range has.Volumes[:4] {
		snap.Volumes = append(snap.Volumes, &pb.VMVolume{Name: v.Name, VolumeId: v.Id})
	}
	plan := func(newTPM bool, how VMCopy) error {
		_, err := VMs(s).planClone(t.Context(), snap, CloneVM{VM: "web", Name: "copy", NewTPM: newTPM, VMCopy: how})
		return err
	}
	zeta := new("zeta")
	c.Refused("--without tpm,seed,", plan(false, VMCopy{Tenant: zeta}))
	c.Refused("--without seed,", plan(true, VMCopy{Tenant: zeta}))
	if err := errors.Join(plan(false, VMCopy{}), plan(false, VMCopy{Tenant: new("acme")}), plan(false, VMCopy{Tenant: zeta, CopySecrets: true}),
		plan(true, VMCopy{Tenant: zeta, Without: []string{"seed"}})); err != nil {
		t.Error(err)
	}
}

func TestDiskStaysInAGuestWithoutAnAgent(t *testing.T) {
	s, c := admintest.WithFixedCluster(t, admintest.OneGuest("h", 0))
	c.Refused("add --force", VMs(s).RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data"}))
	c.Accepted(VMs(s).RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data", Force: true}))
}

func TestRemovedDeviceIsKeptForAUsersSnapshot(t *testing.T) {
	m := admintest.NewTaskMeta(t)
	vm := &pb.VM{Name: "web", Id: 1, Roles: map[string]string{"tpm": state.RoleTPM}}
	for owner, want := range map[string]time.Duration{"": 366 * 24 * time.Hour, "policy:p": volumeops.DefaultKeep} {
		m.Answer(&pb.QueryReply{Volumes: []*pb.Volume{{Id: 7}}, VmSnapshots: []*pb.VMSnapshot{{Vm: vm, Owner: owner, Volumes: []*pb.VMVolume{{Name: "tpm", VolumeId: 7}}}}})
		if keep, err := VMs(m.Session(nil)).keepRemoved(t.Context(), vm, "tpm"); err != nil || keep != want {
			t.Errorf("with a snapshot of %q: %v, %v", owner, keep, err)
		}
	}
}
