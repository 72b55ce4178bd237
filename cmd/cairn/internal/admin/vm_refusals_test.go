package admin

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestUsedTPMIsNotDeletedUnasked(t *testing.T) {
	ctx := t.Context()
	s, c := withFixedCluster(t, oneGuest("", 1))
	c.refused("--delete-tpm", s.VMs().Remove(ctx, RemoveVM{VM: "web", Now: true}))
	c.refused("only key", s.VMs().setDevices(ctx, "web", VMDevices{TPM: new(false)}))
	c.refused("only key", s.VMs().addDevice(ctx, "web", "spare", state.RoleTPM))
	if last := c.accepted(s.VMs().RemoveDisk(ctx, RemoveVMDisk{VM: "web", Volume: "tpm"})); !slices.Contains(last.GetUpdateVolume().GetRemoveTags(), state.AuxiliaryTag) {
		t.Errorf("the TPM state does not stay as an ordinary volume: %v", last)
	}
	c.accepted(s.VMs().Remove(ctx, RemoveVM{VM: "web", DeleteTPM: true}))

	s, c = withFixedCluster(t, oneGuest("", 0))
	c.accepted(s.VMs().Remove(ctx, RemoveVM{VM: "web"}))
}

func TestCloneKeepsSecretsFromAnotherTenant(t *testing.T) {
	has := oneGuest("", 1)
	s, c := withFixedCluster(t, has)
	snap := &pb.VMSnapshot{Name: "s", Vm: has.Vms[0]}
	for _, v := range has.Volumes[:4] {
		snap.Volumes = append(snap.Volumes, &pb.VMVolume{Name: v.Name, VolumeId: v.Id})
	}
	plan := func(newTPM bool, how VMCopy) error {
		_, err := s.VMs().planClone(t.Context(), snap, CloneVM{VM: "web", Name: "copy", NewTPM: newTPM, VMCopy: how})
		return err
	}
	zeta := new("zeta")
	c.refused("--without tpm,seed,", plan(false, VMCopy{Tenant: zeta}))
	c.refused("--without seed,", plan(true, VMCopy{Tenant: zeta}))
	if err := errors.Join(plan(false, VMCopy{}), plan(false, VMCopy{Tenant: new("acme")}), plan(false, VMCopy{Tenant: zeta, CopySecrets: true}),
		plan(true, VMCopy{Tenant: zeta, Without: []string{"seed"}})); err != nil {
		t.Error(err)
	}
}

func TestDiskStaysInAGuestWithoutAnAgent(t *testing.T) {
	s, c := withFixedCluster(t, oneGuest("h", 0))
	c.refused("add --force", s.VMs().RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data"}))
	c.accepted(s.VMs().RemoveDisk(t.Context(), RemoveVMDisk{VM: "web", Volume: "data", Force: true}))
}

func TestRemovedDeviceIsKeptForAUsersSnapshot(t *testing.T) {
	m := newTaskMeta(t)
	vm := &pb.VM{Name: "web", Id: 1, Roles: map[string]string{"tpm": state.RoleTPM}}
	for owner, want := range map[string]time.Duration{"": 366 * 24 * time.Hour, "policy:p": DefaultKeep} {
		m.answer(&pb.QueryReply{Volumes: []*pb.Volume{{Id: 7}}, VmSnapshots: []*pb.VMSnapshot{{Vm: vm, Owner: owner, Volumes: []*pb.VMVolume{{Name: "tpm", VolumeId: 7}}}}})
		if keep, err := m.session(nil).VMs().keepRemoved(t.Context(), vm, "tpm"); err != nil || keep != want {
			t.Errorf("with a snapshot of %q: %v, %v", owner, keep, err)
		}
	}
}
