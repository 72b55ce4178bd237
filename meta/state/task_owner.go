// This file implements what tasks own. The volumes, VMs and snapshots that a task creates belong
// to it until it ends. Meanwhile nobody else can use or change its volumes and VMs, so an
// unfinished one is never mistaken for a result, and removing it destroys nothing of value.

package state

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// snapshotsIn returns the snapshots that a command names, or nil.
func snapshotsIn(cmd *pb.Command) *pb.NameSnapshots {
	return cmp.Or(cmd.GetNameSnapshots(), cmd.GetSnapshotVm().GetSnapshots())
}

// doOwning runs a task's command, and adds what it creates or holds to the task's row.
func (a *apply) doOwning(t *pb.Task, cmd *pb.Command) (*pb.Result, error) {
	if max(len(t.OwnedVolumes), len(t.OwnedVms), len(t.MarkedVolumes)) > maxTaskVolumes {
		return nil, status.Errorf(status.TooBig, "task %d has reached the limit of %d volumes: split the work", t.Id, maxTaskVolumes)
	}
	owner := TaskOwner(t.Id)
	if op := snapshotsIn(cmd); op != nil && op.Owner == "" {
		cmd = proto.CloneOf(cmd)
		snapshotsIn(cmd).Owner = owner
	}
	counter := key(tMeta, "volume")
	before := u64(a.kv.Get(counter))
	res, err := a.doWithinQuota(cmd)
	if err != nil {
		return nil, err
	}
	for id := before + 1; id <= u64(a.kv.Get(counter)); id++ {
		v := VolumeByID(a.kv, id)
		v.Owner, t.OwnedVolumes = owner, append(t.OwnedVolumes, id)
		put(a.kv, key(tVolume, id), v)
	}
	for _, v := range append(res.Volumes, res.Volume) {
		if v.GetId() > before {
			v.Owner = owner
		}
	}
	if res.Vm.GetOwner() == owner && !slices.Contains(t.OwnedVms, res.Vm.Name) {
		t.OwnedVms = append(t.OwnedVms, res.Vm.Name)
	}
	for _, c := range snapshotsIn(cmd).GetCuts() {
		t.MarkedVolumes = append(t.MarkedVolumes, c.VolumeId)
	}
	if op := cmd.GetUpdateSnapshot(); op != nil {
		t.MarkedVolumes = append(t.MarkedVolumes, VolumeByName(a.kv, op.Volume).GetId())
	}
	t.MarkedVolumes = slices.Compact(slices.Sorted(slices.Values(t.MarkedVolumes)))
	return res, nil
}

// owner returns the owner on whose behalf the command runs, or "".
func (a *apply) owner() string {
	if a.task == nil {
		return ""
	}
	return TaskOwner(a.task.Id)
}

// checkNotOwned refuses an object that belongs to a task, unless that task sent the command.
func (a *apply) checkNotOwned(what, name, owner string) error {
	if owner == "" || owner == a.owner() || FormatOf(a.kv) < TaskFormat {
		return nil
	}
	return a.unfinished(what, name, owner)
}

func (a *apply) unfinished(what, name, owner string) error {
	if s := owningStandby(a.kv, owner); s != nil {
		return CheckNotStandby(what, name, standbyOwner+s.Id)
	}
	if t := owningTask(a.kv, owner); inPlace(t) && t.State == taskPaused {
		return status.Errorf(status.Held, "%s %s was being restored by task %d, and %s", what, name, t.Id, t.Reason)
	} else if inPlace(t) {
		return status.Errorf(status.Held, "%s %s is being restored by task %d: wait with `cairn task wait %[3]d`, or undo the restore with `cairn task cancel %[3]d`", what, name, t.Id)
	}
	id := strings.TrimPrefix(owner, OwnerTask+":")
	return status.Errorf(status.Held, "%s %s belongs to task %s, which has not finished: wait with `cairn task wait %[3]s`, or remove the %[1]s with `cairn task cancel %[3]s`", what, name, id)
}

// findToAttach returns the volume of an attach, and refuses an attempt that has ended. A volume that
// a task owns can be attached only for that task, for a VM of that task, or for repair, and a
// deleted one only for repair.
func (a *apply) findToAttach(op *pb.Attach) (*pb.Volume, error) {
	if op.Task != nil {
		if _, err := CurrentTask(a.kv, op.Task); err != nil {
			return nil, err
		}
	}
	if v := VolumeByName(a.kv, op.Volume); v.GetDeletedUnixNs() > 0 && op.Maintenance && !op.Recover && !a.beingPurged(v) && FormatOf(a.kv) >= OutageFormat {
		return v, nil
	}
	v, err := a.findAny(op.Volume)
	if err != nil || v.Owner == "" || v.Owner == TaskOwner(op.Task.GetId()) || op.Maintenance {
		return v, err
	}
	if slices.ContainsFunc(VMsOn(a.kv, op.Host), func(vm *pb.VM) bool { return vm.Owner == v.Owner && slices.Contains(VolumesOf(vm), v.Name) }) {
		return v, nil
	}
	return nil, a.unfinished("volume", v.Name, v.Owner)
}

// ownVM sets the owner of a VM that is being defined, and refuses other tasks' VMs and volumes.
func (a *apply) ownVM(old, vm *pb.VM) error {
	if FormatOf(a.kv) < TaskFormat {
		return nil
	}
	if vm.Owner = old.GetOwner(); old == nil {
		vm.Owner = a.owner()
	}
	if a.preparesStandby(old, vm) {
		return nil
	}
	for _, disk := range VolumesOf(vm) {
		if err := a.checkNotOwned("volume", disk, VolumeByName(a.kv, disk).GetOwner()); err != nil {
			return err
		}
	}
	return a.checkNotOwned("VM", vm.Name, vm.Owner)
}

// ownedVolumes returns the volumes that a task still owns, newest first.
func (a *apply) ownedVolumes(t *pb.Task) (out []*pb.Volume) {
	for _, id := range slices.Backward(t.OwnedVolumes) {
		if v := VolumeByID(a.kv, id); v.GetOwner() == TaskOwner(t.Id) {
			out = append(out, v)
		}
	}
	return out
}

func (a *apply) ownedVMs(t *pb.Task) (out []*pb.VM) {
	for _, name := range t.OwnedVms {
		if vm := VMByName(a.kv, name); vm.GetOwner() == TaskOwner(t.Id) {
			out = append(out, vm)
		}
	}
	return out
}

// detachOwned ends the epochs in which an attempt wrote its volumes, as ForceDetach does. The next
// attach seals the stores against them.
func (a *apply) detachOwned(t *pb.Task) {
	for _, v := range slices.Concat(a.ownedVolumes(t), a.overwritten(t)) {
		if v.Borrowed {
			v.Moved = true
			clearHolder(v)
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
}

// releaseOwned hands what a task has created to the users.
func (a *apply) releaseOwned(t *pb.Task) {
	for _, vm := range a.ownedVMs(t) {
		old := proto.CloneOf(vm)
		vm.Owner = ""
		a.storeVM(old, vm)
	}
	for _, v := range a.ownedVolumes(t) {
		v.Owner = ""
		put(a.kv, key(tVolume, v.Id), v)
	}
	for _, id := range t.MarkedVolumes {
		a.endOwner(id, TaskOwner(t.Id), true)
	}
}

// removeOwned removes what a task has created, even if it is in use.
func (a *apply) removeOwned(t *pb.Task) {
	for _, vm := range a.ownedVMs(t) {
		a.kv.Set(key(tTaskIndex, "v", vm.Name), put64(t.Id))
		a.unindexVM(vm)
		a.kv.Delete(key(tVM, vm.Name))
		a.keepDeletedVM(vm, 0)
	}
	for _, v := range a.ownedVolumes(t) {
		a.discardVolume(VolumeByID(a.kv, v.Id)) // removing a clone may have changed its origin
	}
	for _, id := range t.MarkedVolumes {
		a.endOwner(id, TaskOwner(t.Id), false)
	}
}

// discardVolume removes a volume permanently. Only its task can have cloned it, and the clones were
// discarded first. One command purges a limited number of chunks, and leaves the rest to
// Housekeeping.
func (a *apply) discardVolume(v *pb.Volume) {
	if v.DeletedUnixNs == 0 {
		a.kv.Delete(key(tName, v.Name))
		a.event("volume %s removed", v.Name)
	}
	a.kv.Delete(key(tDue, uint64(v.PurgeUnixNs), v.Id))
	a.forgetOrigin(v)
	clearHolder(v)
	v.Owner, v.DeletedUnixNs, v.PurgeUnixNs = "", max(a.now, 1), max(a.now, 1)
	put(a.kv, key(tVolume, v.Id), v)
	if a.purged < purgeChunks {
		a.purged += v.ChunkCount + 1
		a.purgeSome(v)
	} else {
		a.kv.Set(key(tDue, uint64(dueAtOnceNs), v.Id), []byte{})
	}
}

// RemovedByTask reports whether a VM that the metadata does not know was removed with its task. A
// host that still runs it must stop it.
func RemovedByTask(kv KV, vm string) bool { return kv.Get(key(tTaskIndex, "v", vm)) != nil }

// owningTask returns the task that an owner names, or nil.
func owningTask(kv KV, owner string) *pb.Task {
	id, err := strconv.ParseUint(strings.TrimPrefix(owner, OwnerTask+":"), 10, 64)
	if err != nil {
		return nil
	}
	return TaskByID(kv, id)
}
