package state

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file keeps deleted VMs for undeletion. A deleted VM has no name, MACs or addresses; its
// snapshots stay under its id. The deadline is in cluster time, so no clock can shorten it. An
// expired record is invisible, and later deletions remove it. Its auxiliary volumes are ordinary
// deleted volumes, which housekeeping purges.
//
//	D vm(8)   pb.DeletedVM
const tDeletedVM = 'D'

// expiredPerDelete is how many expired records one deletion removes; more than the one that it adds.
const expiredPerDelete = 4

// diskTenantsKey holds the tenants, other than its own, whose volumes a VM had when it was deleted.
// Zero bytes separate them.
func diskTenantsKey(vm uint64) []byte { return key(tMeta, "deleted-vm-tenants/", vm) }

// DeletedVMs returns the VMs that can be undeleted, ordered by id.
func DeletedVMs(kv KV) []*pb.DeletedVM {
	clock, offset := Clock(kv), Offset(kv)
	list := slices.DeleteFunc(all[pb.DeletedVM](kv, key(tDeletedVM), nil, 0), func(d *pb.DeletedVM) bool { return d.PurgeClockNs <= clock })
	for _, d := range list {
		d.PurgeUnixNs = d.PurgeClockNs + offset
	}
	return list
}

// keepDeletedVM completes the deletion of a VM whose row is gone. keepSeconds is valid.
func (a *apply) keepDeletedVM(vm *pb.VM, keepSeconds int64) *pb.Result {
	a.dropExpiredVMs()
	next(a.kv, vmDisposals)
	if keepSeconds == 0 {
		a.dropVMRecords(vm.Id)
		a.event("VM %s removed", vm.Name)
		return &pb.Result{Vm: vm}
	}
	if vm.Id == 0 {
		vm.Id = nextID(a.kv, "vm")
	}
	d := &pb.DeletedVM{Vm: definitionOf(vm), DeletedUnixNs: a.now, PurgeClockNs: a.clock + keepSeconds*1e9}
	var foreign []string
	for _, name := range VolumesOf(vm) {
		v := VolumeByName(a.kv, name)
		if d.Volumes = append(d.Volumes, &pb.VMVolume{Name: name, VolumeId: v.GetId()}); v.GetTenant() != "" && v.Tenant != vm.GetNeeds().GetTenant() {
			foreign = append(foreign, v.Tenant)
		}
	}
	if len(foreign) > 0 {
		a.kv.Set(diskTenantsKey(vm.Id), []byte(strings.Join(foreign, "\x00")))
	}
	put(a.kv, key(tDeletedVM, vm.Id), d)
	d.PurgeUnixNs = a.now + keepSeconds*1e9
	a.event("VM %s removed: it can be undeleted until %s as id:%d", vm.Name, stamp(d.PurgeUnixNs), vm.Id)
	return &pb.Result{Vm: vm, DeletedVm: d, Volumes: a.retire(vm, vm.Disks, keepSeconds)}
}

func (a *apply) dropExpiredVMs() {
	expired := slices.DeleteFunc(all[pb.DeletedVM](a.kv, key(tDeletedVM), nil, 0), func(d *pb.DeletedVM) bool { return d.PurgeClockNs > a.clock })
	for _, d := range expired[:min(len(expired), expiredPerDelete)] {
		a.dropVMRecords(d.Vm.Id)
	}
}

// dropVMRecords forgets a deleted VM. The snapshots of the volumes that it leaves behind remain.
func (a *apply) dropVMRecords(id uint64) {
	a.kv.Delete(key(tDeletedVM, id))
	a.kv.Delete(diskTenantsKey(id))
	for _, snap := range all[pb.VMSnapshot](a.kv, key(tVMSnapshot, id), nil, 0) {
		a.kv.Delete(key(tVMSnapshot, id, snap.Name))
	}
}

// findDeletedVM finds a VM among deleted ones, by "id:N" or, if that is unambiguous, by its former name.
func findDeletedVM(among []*pb.DeletedVM, name string) (*pb.DeletedVM, error) {
	found := slices.DeleteFunc(among, func(d *pb.DeletedVM) bool { return d.Vm.Name != name && idName(d.Vm.Id) != name })
	switch len(found) {
	case 0:
		return nil, status.Errorf(status.NotFound, "there is no deleted VM %q: `cairn vm ls --deleted` lists them", name)
	case 1:
		return found[0], nil
	}
	var which []string
	for _, d := range found {
		which = append(which, fmt.Sprintf("id:%d (deleted %s)", d.Vm.Id, stamp(d.DeletedUnixNs)))
	}
	return nil, status.Errorf(status.Conflict, "%d deleted VMs had the name %s: specify one of %s", len(found), name, listed(which))
}

func (a *apply) undeleteVM(op *pb.UndeleteVM) (*pb.Result, error) {
	d, err := findDeletedVM(DeletedVMs(a.kv), op.Vm)
	if err != nil {
		return nil, err
	}
	was, id := d.Vm.Name, d.Vm.Id
	d.Vm.Name = cmp.Or(op.Name, was)
	if err := cmp.Or(CheckName("VM", d.Vm.Name), CheckWithout(d.Volumes, op.Without)); err != nil {
		return nil, err
	}
	if VMByName(a.kv, d.Vm.Name) != nil {
		return nil, status.Errorf(status.Exists, "VM %s already exists: undelete the deleted one under another name, with --name", d.Vm.Name)
	}
	names := map[string]string{}
	for _, m := range d.Volumes {
		if slices.Contains(op.Without, m.Name) {
			continue
		}
		if names[m.Name], err = a.undeleteDisk(d.Vm, was, m); err != nil {
			return nil, err
		}
	}
	res, err := a.reinstate(&pb.PutVM{Vm: d.Vm, Create: true}, names, op.NewAddresses)
	if err != nil {
		return nil, err
	}
	res.Vm.Id, res.Vm.CreatedUnixNs, res.Vm.TenantChanges = id, d.Vm.CreatedUnixNs, d.Vm.TenantChanges
	put(a.kv, key(tVM, res.Vm.Name), res.Vm)
	a.kv.Delete(key(tDeletedVM, id))
	a.kv.Delete(diskTenantsKey(id))
	a.event("VM %s undeleted", res.Vm.Name)
	return res, nil
}

// undeleteDisk returns a volume to a VM that had the name was, and returns the volume's name, or
// "" for a disc that is gone.
func (a *apply) undeleteDisk(vm *pb.VM, was string, m *pb.VMVolume) (string, error) {
	v := VolumeByID(a.kv, m.VolumeId)
	if v == nil || a.beingPurged(v) {
		if vm.Roles[m.Name] == RoleCDROM { // its image was removed
			return "", nil
		}
		return "", status.Errorf(status.NotFound, "volume %s of VM %s has been removed permanently: add --without %[1]s to undelete the rest", m.Name, was)
	}
	if had := strings.Split(string(a.kv.Get(diskTenantsKey(vm.Id))), "\x00"); !slices.Contains(append(had, "", vm.GetNeeds().GetTenant()), v.Tenant) {
		return "", status.Errorf(status.Held, "volume %s now belongs to tenant %s: move it back with `cairn volume set --tenant`, or add --without %s", v.Name, v.Tenant, m.Name)
	}
	if _, auxiliary := v.Tags[AuxiliaryTag]; !auxiliary {
		return a.takeBack(v, vm.Name, v.Name)
	}
	if users := vmsUsing(a.kv, v); len(users) > 0 {
		return "", status.Errorf(status.Held, "volume %s now belongs to %s: remove it from that VM, or add --without %s", v.Name, a.asKnownTo(vm, users[0].Name), m.Name)
	}
	want := v.Name
	if suffix, ok := strings.CutPrefix(v.Name, was); ok {
		want = vm.Name + suffix
	}
	return a.takeBack(v, vm.Name, want)
}
