// This file authorizes the commands that change a VM together with its volumes.

package state

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

func (s scope) snapshotVM(op *pb.SnapshotVM) error {
	return cmp.Or(s.vm(op.Vm), Narrow(s.kv, s.tenant, nameSnapshotsOf(op)))
}

func (s scope) assembleVM(op *pb.AssembleVM) error {
	for _, name := range op.Retire {
		if err := s.volume(name); err != nil {
			return err
		}
	}
	return checkSteps(s.kv, op, &pb.Volume{Tenant: s.tenant}, func(kv KV, step *pb.Command) error { return Narrow(kv, s.tenant, step) })
}

func nameSnapshotsOf(op *pb.SnapshotVM) *pb.Command {
	return &pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: cmp.Or(op.Snapshots, &pb.NameSnapshots{})}}
}

// checkSteps calls check for each step of an AssembleVM. In the state that check sees, the volumes
// that earlier steps create exist and look like made.
func checkSteps(kv KV, op *pb.AssembleVM, made *pb.Volume, check func(KV, *pb.Command) error) error {
	if err := checkAssembly(op); err != nil {
		return err
	}
	view := NewOverlay(kv)
	made.Id = math.MaxUint64
	view.Set(key(tVolume, made.Id), encode(made))
	for _, step := range assemblySteps(op) {
		if err := check(view, step); err != nil {
			return err
		}
		if name := step.GetCloneVolume().GetName() + step.GetCreateVolume().GetName(); name != "" {
			view.Set(key(tName, name), put64(made.Id))
		}
	}
	return nil
}

func (s scope) vmSnapshot(name, snapshot string) (*pb.VM, *pb.VMSnapshot, error) {
	if err := s.vm(name); err != nil {
		return nil, nil, err
	}
	return findVMSnapshot(s.kv, name, snapshot)
}

func (s scope) deleteVMSnapshot(op *pb.DeleteVMSnapshot) error {
	_, snap, err := s.vmSnapshot(op.Vm, op.Name)
	for _, m := range snap.GetVolumes() {
		if !m.Missing {
			err = cmp.Or(err, s.stillTheirs(m), s.othersClones(idName(m.VolumeId), snap.Name))
		}
	}
	return err
}

// stillTheirs refuses a volume that an administrator has moved to another tenant.
func (s scope) stillTheirs(m *pb.VMVolume) error {
	if v := VolumeByID(s.kv, m.VolumeId); v != nil && v.Tenant != s.tenant {
		return s.adminOnly("changing volume " + m.Name + ", which is not your tenant's,")
	}
	return nil
}

func (s scope) rollbackVM(op *pb.RollbackVM) error {
	vm, snap, err := s.vmSnapshot(op.Vm, op.Snapshot)
	if err != nil {
		return err
	}
	if was := snap.Vm; was.Kernel+was.Initrd+was.Append != "" && (was.Kernel != vm.Kernel || was.Initrd != vm.Initrd || was.Append != vm.Append) {
		return s.adminOnly("booting a kernel from a host's files")
	}
	return cmp.Or(s.reinstate(snap.Vm, vm, snap.Volumes, op.Without), s.earlierAddresses(snap.Vm, vm, op.NewAddresses))
}

// earlierAddresses refuses a rollback to addresses that only an administrator may choose, and that the
// NIC no longer has. A NIC without an address may send from any.
func (s scope) earlierAddresses(stored, now *pb.VM, newAddresses bool) error {
	stored = proto.CloneOf(stored)
	if KeepAddresses(stored); newAddresses {
		ForgetAddresses(stored)
	}
	for _, n := range stored.Nics {
		has, network := nicNamed(now, n.Name), networkAt(s.kv, n.Bridge, n.Vlan)
		for _, text := range n.Addrs {
			kept := sameLink(has, n) && (slices.Contains(has.Addrs, text) || len(has.Addrs) == 0)
			addr, _, _ := strings.Cut(text, "/")
			if !kept && len(network.GetSubnets()) > 0 && !inRanges(network, addr) {
				return s.adminOnly("restoring NIC " + n.Name + " with ip=" + text + ", which is not in its network's ranges,")
			}
		}
	}
	return nil
}

func (s scope) undeleteVM(op *pb.UndeleteVM) error {
	d, err := findDeletedVM(theirDeletedVMs(s.tenant, DeletedVMs(s.kv)), op.Vm)
	if err != nil {
		return err
	}
	op.Vm = idName(d.Vm.Id)
	return cmp.Or(s.name("VM", cmp.Or(op.Name, d.Vm.Name)), s.reinstate(d.Vm, nil, d.Volumes, op.Without))
}

func theirDeletedVMs(tenant string, list []*pb.DeletedVM) []*pb.DeletedVM {
	return slices.DeleteFunc(list, func(d *pb.DeletedVM) bool { return d.Vm.GetNeeds().GetTenant() != tenant })
}

// reinstate refuses to bring back the volumes and networks of a stored definition that the tenant
// may no longer use. now is the VM as it is, or nil.
func (s scope) reinstate(stored, now *pb.VM, volumes []*pb.VMVolume, without []string) error {
	for _, m := range volumes {
		if err := s.stillTheirs(m); err != nil && !slices.Contains(without, m.Name) {
			return err
		}
	}
	for _, n := range stored.Nics {
		has, network := nicNamed(now, n.Name), networkAt(s.kv, n.Bridge, n.Vlan)
		if err := CheckTenantNIC(s.tenant, n, has, network); err != nil {
			return err
		}
		if !sameLink(has, n) && !slices.Contains(network.GetTenants(), s.tenant) {
			return s.adminOnly("restoring NIC " + n.Name + " on its network")
		}
	}
	return s.transports(stored)
}
