package state

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements the snapshots of VMs and the rollback to one.
//
// A VM snapshot is a record with the VM's definition, and an ordinary snapshot of the same name on
// each of its volumes. The record names the volumes by id, so it survives their renaming. It does
// not keep them: a volume that has left the VM can be deleted, and the record is then incomplete. A
// record counts only while one of its volumes' snapshots exists, so whatever deletes those need not
// know about it.
//
//	V vm(8) name   pb.VMSnapshot
const tVMSnapshot = 'V'

// maxVMSnapshots bounds the records of one VM. Its volumes reach their own limit first.
const maxVMSnapshots = 1024

// NoVMSnapshot returns the error for an unknown snapshot of a VM.
func NoVMSnapshot(vm, name string) error {
	return status.Errorf(status.NotFound, "VM %s has no snapshot %q: `cairn vm snapshot ls %s` lists them", vm, name, vm)
}

// VMSnapshots returns a VM's snapshots, oldest first, with their missing volumes marked.
func VMSnapshots(kv KV, vm *pb.VM) []*pb.VMSnapshot {
	return slices.DeleteFunc(vmRecords(kv, vm), isSpent)
}

// VMSnapshotsNamed returns the VM's snapshot with a name, if there is one, or all of them if name is "".
func VMSnapshotsNamed(kv KV, vm *pb.VM, name string) []*pb.VMSnapshot {
	if name == "" {
		return VMSnapshots(kv, vm)
	}
	if _, snap, err := findVMSnapshot(kv, vm.Name, name); err == nil {
		return []*pb.VMSnapshot{snap}
	}
	return nil
}

// vmRecords is VMSnapshots including the spent records.
func vmRecords(kv KV, vm *pb.VM) []*pb.VMSnapshot {
	records := all[pb.VMSnapshot](kv, key(tVMSnapshot, vm.GetId()), nil, 0)
	markMissing(kv, vm, records...)
	slices.SortFunc(records, func(a, b *pb.VMSnapshot) int { // layer ids rise whatever the clocks do
		x, y := a.Volumes[0], b.Volumes[0]
		return cmp.Or(cmp.Compare(x.VolumeId, y.VolumeId), cmp.Compare(x.Layer, y.Layer))
	})
	return records
}

// markMissing sets VMVolume.missing in records, and gives them their present owner and VM name.
func markMissing(kv KV, vm *pb.VM, records ...*pb.VMSnapshot) {
	volumes := map[uint64]*pb.Volume{}
	for _, snap := range records {
		snap.Vm.Name = vm.Name
		for _, m := range snap.Volumes {
			v, read := volumes[m.VolumeId]
			if !read {
				v = VolumeByID(kv, m.VolumeId)
				volumes[m.VolumeId] = v
			}
			if m.Missing = v == nil || !hasSnapshotAt(v, snap.Name, m.Layer); !m.Missing {
				snap.Owner = OwnerOf(layer(v, m.Layer))
			}
		}
	}
}

func hasSnapshotAt(v *pb.Volume, name string, layer uint32) bool {
	l := snapshot(v, name)
	return l != nil && l.Id == layer
}

// isSpent reports whether none of a record's snapshots is left.
func isSpent(snap *pb.VMSnapshot) bool {
	return !slices.ContainsFunc(snap.Volumes, func(m *pb.VMVolume) bool { return !m.Missing })
}

func findVMSnapshot(kv KV, name, snapshot string) (*pb.VM, *pb.VMSnapshot, error) {
	vm := VMByName(kv, name)
	if vm == nil {
		return nil, nil, NoVM(name)
	}
	if snap := one[pb.VMSnapshot](kv, key(tVMSnapshot, vm.Id, snapshot)); snap != nil {
		if markMissing(kv, vm, snap); !isSpent(snap) {
			return vm, snap, nil
		}
	}
	return nil, nil, NoVMSnapshot(name, snapshot)
}

// snapshotVM is the commit point of a VM snapshot.
func (a *apply) snapshotVM(op *pb.SnapshotVM) (*pb.Result, error) {
	vm, cuts := VMByName(a.kv, op.Vm), op.GetSnapshots()
	switch {
	case vm == nil:
		return nil, NoVM(op.Vm)
	case vm.Revision != op.Revision:
		return nil, status.Errorf(status.Conflict, "VM %s was changed while its snapshot was taken (revision %d, not %d): retry", vm.Name, vm.Revision, op.Revision)
	case cuts == nil || cuts.GiveUp || len(cuts.Cuts) != len(VolumesOf(vm)):
		return nil, status.Errorf(status.Invalid, "a snapshot of VM %s needs one cut of each of its volumes", vm.Name)
	}
	a.identify(vm)
	if err := a.makeRoomForSnapshot(vm, cuts.Name); err != nil {
		return nil, err
	}
	snap := &pb.VMSnapshot{Name: cuts.Name, Vm: definitionOf(vm), CreatedUnixNs: a.now, Frozen: op.Frozen}
	snap.Lineage = one[pb.SubjectLineage](a.kv, lineageKey(policy.OfVM(vm, nil).ID))
	for _, name := range VolumesOf(vm) {
		id := VolumeByName(a.kv, name).GetId()
		at := slices.IndexFunc(cuts.Cuts, func(c *pb.Cut) bool { return c.GetVolumeId() == id })
		if at < 0 {
			return nil, status.Errorf(status.Invalid, "a snapshot of VM %s needs a cut of its volume %s", vm.Name, name)
		}
		snap.Volumes = append(snap.Volumes, &pb.VMVolume{Name: name, VolumeId: id, Layer: cuts.Cuts[at].Layer, SizeBytes: cuts.Cuts[at].SizeBytes})
	}
	if _, err := a.nameSnapshots(cuts); err != nil {
		return nil, err
	}
	put(a.kv, key(tVMSnapshot, vm.Id, snap.Name), snap)
	if markMissing(a.kv, vm, snap); snap.Owner == "" {
		a.event("snapshot %s of VM %s taken", snap.Name, vm.Name)
	}
	return &pb.Result{VmSnapshot: snap}, nil
}

// makeRoomForSnapshot removes a VM's spent records, and checks that it can have one more.
func (a *apply) makeRoomForSnapshot(vm *pb.VM, name string) error {
	count := 0
	for _, snap := range vmRecords(a.kv, vm) {
		switch {
		case isSpent(snap):
			a.kv.Delete(key(tVMSnapshot, vm.Id, snap.Name))
		case snap.Name == name:
			return status.Errorf(status.Exists, "VM %s: snapshot %s already exists: choose another name", vm.Name, name)
		default:
			count++
		}
	}
	if count >= maxVMSnapshots {
		return status.Errorf(status.TooBig, "VM %s has reached the limit of %d snapshots: delete some with `cairn vm snapshot rm`", vm.Name, maxVMSnapshots)
	}
	return a.checkSnapshotNameFree("VM", vm.Name, name)
}

// identify gives a VM its id, if it has none yet. That is not a change of its definition.
func (a *apply) identify(vm *pb.VM) {
	if vm.Id == 0 {
		vm.Id = nextID(a.kv, "vm")
		put(a.kv, key(tVM, vm.Name), vm)
	}
}

// definitionOf returns a VM without the state of its execution.
func definitionOf(vm *pb.VM) *pb.VM {
	def := proto.CloneOf(vm)
	def.Host, def.Desired, def.Queue, def.Owner = "", "stopped", nil, ""
	def.HostEpoch, def.NextEpoch, def.MachineCpus, def.MachineMemoryBytes, def.OverheadBytes = 0, 0, 0, 0, 0
	return def
}

// deleteVMSnapshot leaves the snapshots of deleted volumes, which go with those volumes.
func (a *apply) deleteVMSnapshot(op *pb.DeleteVMSnapshot) (*pb.Result, error) {
	vm, snap, err := findVMSnapshot(a.kv, op.Vm, op.Name)
	if err != nil {
		return nil, err
	}
	a.kv.Delete(key(tVMSnapshot, vm.Id, snap.Name))
	for _, m := range snap.Volumes {
		if m.Missing = m.Missing || VolumeByID(a.kv, m.VolumeId).DeletedUnixNs > 0; m.Missing {
			continue
		}
		if _, err := a.deleteSnapshot(&pb.DeleteSnapshot{Volume: idName(m.VolumeId), Name: snap.Name}); err != nil {
			return nil, err
		}
	}
	if snap.Owner == "" {
		a.event("snapshot %s of VM %s deleted", snap.Name, vm.Name)
	}
	return &pb.Result{VmSnapshot: snap}, nil
}

// checkNotOfVM refuses to delete one disk's part of a snapshot that a user took of its VM.
func (a *apply) checkNotOfVM(v *pb.Volume, l *pb.Layer) error {
	if OwnerOf(l) != "" || a.kv.Get(key(tMeta, "vm")) == nil { // no VM has ever had a snapshot
		return nil
	}
	for _, vm := range vmsUsing(a.kv, v) {
		snap := one[pb.VMSnapshot](a.kv, key(tVMSnapshot, vm.Id, l.Name))
		if slices.ContainsFunc(snap.GetVolumes(), func(m *pb.VMVolume) bool { return m.VolumeId == v.Id && m.Layer == l.Id }) {
			return status.Errorf(status.Held, "snapshot %s of volume %s is part of a snapshot of VM %s: delete all of it with `cairn vm snapshot rm %[3]s@%[1]s`", l.Name, v.Name, vm.Name)
		}
	}
	return nil
}

// rollbackVM keeps the VM's tenant and placement settings, which are not part of the guest. A disk
// that was added after the snapshot leaves the VM, and one that was removed returns.
//
// That the VM is not stopped is the last reason for a refusal, so that nobody stops it in vain.
func (a *apply) rollbackVM(op *pb.RollbackVM) (*pb.Result, error) {
	old, snap, err := findVMSnapshot(a.kv, op.Vm, op.Snapshot)
	if err != nil {
		return nil, err
	}
	if err := CheckWithout(snap.Volumes, op.Without); err != nil {
		return nil, err
	}
	notStopped := checkStopped(old)
	if notStopped != nil {
		old = a.asIfStopped(old)
	}
	added := slices.DeleteFunc(VolumesOf(old), func(name string) bool {
		id := VolumeByName(a.kv, name).GetId()
		return slices.ContainsFunc(snap.Volumes, func(m *pb.VMVolume) bool { return m.VolumeId == id })
	})
	names, added := a.successors(old, snap, op.Without, added)
	if names[VolumeWithRole(snap.Vm, RoleFirmware)] != "" { // UEFI variables fit only their own firmware
		snap.Vm.Firmware = old.Firmware
	}
	retired := a.retireReplaced(old, added)
	for _, m := range snap.Volumes {
		if names[m.Name] != "" {
			continue
		}
		if names[m.Name], err = a.rollBackDisk(old, snap, m, op); err != nil {
			return nil, err
		}
	}
	a.renewGenerations(VMByName(a.kv, old.Name))
	vm := snap.Vm
	vm.Host, vm.Needs, vm.Owner = old.Host, old.Needs, old.Owner
	a.keepRules(old, vm)
	res, err := a.reinstate(&pb.PutVM{Vm: vm, Revision: old.Revision}, names, op.NewAddresses)
	if err := cmp.Or(err, notStopped); err != nil {
		return nil, err
	}
	a.event("VM %s rolled back to snapshot %s", vm.Name, snap.Name)
	res.Volumes = retired
	return res, nil
}

// asIfStopped stops a VM and detaches its volumes, for a command whose changes are discarded.
func (a *apply) asIfStopped(running *pb.VM) *pb.VM {
	vm := definitionOf(running)
	vm.Owner = running.Owner
	a.storeVM(running, vm)
	for _, name := range VolumesOf(vm) {
		if v := VolumeByName(a.kv, name); v != nil {
			v.HolderHost, v.HolderSession = "", ""
			giveUpOpen(v)
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
	return vm
}

// successors finds the volumes that stay in the place of those that a rollback leaves out: the added
// ones with the same role or, if they have none, the same name. It returns them by the names in the
// snapshot, and the remaining added volumes.
func (a *apply) successors(vm *pb.VM, snap *pb.VMSnapshot, without, added []string) (names map[string]string, rest []string) {
	names = map[string]string{}
	for _, m := range snap.Volumes {
		role := snap.Vm.Roles[m.Name]
		at := slices.IndexFunc(added, func(name string) bool { return vm.Roles[name] == role && (role != "" || name == m.Name) })
		if at >= 0 && slices.Contains(without, m.Name) && !a.hasDisk(vm, m.VolumeId) {
			names[m.Name] = added[at]
			added = slices.Delete(added, at, at+1)
		}
	}
	return names, added
}

func (a *apply) hasDisk(vm *pb.VM, id uint64) bool {
	return slices.ContainsFunc(VolumesOf(vm), func(name string) bool { return VolumeByName(a.kv, name).GetId() == id })
}

// givenAway reports whether a volume has left a VM, and belongs to a tenant that neither the VM nor
// its first disk belongs to.
func (a *apply) givenAway(vm *pb.VM, v *pb.Volume) bool {
	return !slices.Contains([]string{"", vm.GetNeeds().GetTenant(), VolumeByName(a.kv, vm.Volume).GetTenant()}, v.Tenant) && !a.hasDisk(vm, v.Id)
}

// rollBackDisk rolls one volume of a snapshot back, unless op leaves it out. It returns the volume's
// present name, or "" if the VM is not to have it. A disc is read-only, so it never holds up a rollback.
func (a *apply) rollBackDisk(vm *pb.VM, snap *pb.VMSnapshot, m *pb.VMVolume, op *pb.RollbackVM) (string, error) {
	v := VolumeByID(a.kv, m.VolumeId)
	lost := m.Missing || a.beingPurged(v)
	users := vmsUsing(a.kv, v)
	other := slices.IndexFunc(users, func(o *pb.VM) bool { return o.Name != vm.Name })
	switch {
	case slices.Contains(op.Without, m.Name) || snap.Vm.Roles[m.Name] == RoleCDROM && (lost || other >= 0 || a.givenAway(vm, v)):
		if slices.ContainsFunc(users, func(o *pb.VM) bool { return o.Name == vm.Name }) {
			return v.Name, nil
		}
		return "", nil
	case lost:
		return "", IncompleteSnapshot(snap, m)
	case other >= 0:
		return "", status.Errorf(status.Held, "volume %s is now a disk of %s, whose data a rollback would destroy: remove it from that VM, or add --without %s",
			v.Name, a.asKnownTo(vm, users[other].Name), m.Name)
	case a.givenAway(vm, v):
		return "", status.Errorf(status.Held, "volume %s now belongs to tenant %s, whose data a rollback would destroy: move it back with `cairn volume set --tenant`, or add --without %s",
			v.Name, v.Tenant, m.Name)
	}
	name, err := a.takeBack(v, vm.Name, v.Name)
	if err != nil || a.onlyReturns(v, snap.Name) {
		return name, err
	}
	_, err = a.rollbackVolume(&pb.RollbackVolume{Volume: name, Snapshot: snap.Name, NoUndo: op.NoUndo})
	return name, err
}

// IncompleteSnapshot returns the error for a VM snapshot whose volume m is missing.
func IncompleteSnapshot(snap *pb.VMSnapshot, m *pb.VMVolume) error {
	return status.Errorf(status.NotFound, "snapshot %s of VM %s is incomplete, because volume %s or its snapshot was deleted: use another snapshot, or add --without %[3]s",
		snap.Name, snap.Vm.Name, m.Name)
}

// idName returns the name that refers to a volume by its id.
func idName(id uint64) string { return fmt.Sprintf("id:%d", id) }
