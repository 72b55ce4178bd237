// This file deletes a VM's disks together with the VM.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// DisksOf returns the names of a VM's volumes that have no role.
func DisksOf(vm *pb.VM) []string {
	return slices.DeleteFunc(VolumesOf(vm), func(name string) bool { return vm.Roles[name] != "" })
}

// deleteDisks deletes the disks of a VM that has just been deleted, and returns them. They can be
// undeleted for at least as long as the VM.
func (a *apply) deleteDisks(vm *pb.VM, op *pb.DeleteVM) (deleted []*pb.Volume, err error) {
	for _, name := range DisksOf(vm) {
		v := VolumeByName(a.kv, name)
		if v == nil {
			continue
		}
		keep := op.KeepSeconds
		if asVM := a.vmKeepSeconds(vm, op); a.volumePurgeTime(v, keep*1e9, false) < a.now+asVM*1e9 { // the minimum does not keep an empty volume
			keep = asVM
		}
		var res *pb.Result
		if err = a.checkOwnDisk(vm, v); err == nil {
			res, err = a.deleteVolume(&pb.DeleteVolume{Volume: name, KeepSeconds: keep})
		}
		if err != nil {
			return nil, status.Errorf(status.Of(err), "VM %s and its disks stay: %w; to remove only the VM, omit --disks", vm.Name, err)
		}
		deleted = append(deleted, res.Volume)
	}
	return deleted, nil
}

// checkOwnDisk refuses a disk that is also someone else's, in the ways that deleteVolume accepts.
func (a *apply) checkOwnDisk(vm *pb.VM, v *pb.Volume) error {
	if v.Tenant != vm.GetNeeds().GetTenant() {
		return status.Errorf(status.Held, "volume %s does not belong to the VM's tenant", v.Name)
	}
	for _, d := range DeletedVMs(a.kv) {
		if d.Vm.Id != vm.Id && slices.ContainsFunc(d.Volumes, func(m *pb.VMVolume) bool { return m.VolumeId == v.Id }) {
			return status.Errorf(status.Held, "volume %s is also a disk of a deleted VM that can still be undeleted", v.Name)
		}
	}
	return nil
}

// deleteVM authorizes a tenant's deletion of a VM.
func (s scope) deleteVM(op *pb.DeleteVM) error {
	if err := s.vm(op.Name); err != nil || !op.Disks {
		return err
	}
	for _, name := range DisksOf(VMByName(s.kv, op.Name)) {
		if err := s.deletable(name, ""); err != nil {
			return err
		}
	}
	return nil
}

// deleteVM authorizes a task's deletion of a VM.
func (r taskRights) deleteVM(op *pb.DeleteVM) error {
	if op.Disks {
		return status.Errorf(status.Permission, "a task must delete a VM's disks one by one")
	}
	return r.vm(op.Name, mayAll)
}
