// This file implements tasks that overwrite existing volumes, all of them or none.
//
// Such a task owns its volumes, and their VM, from its creation, so nobody else can use them. Its
// worker takes the undo snapshot before it writes. The entry that ends the task either commits what
// it has written or rolls back to that snapshot. Both give each volume a new top layer, so a layer
// that the task has written to never holds a guest's writes.

package state

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const inPlaceFormat = 8

// UndoSnapshot names the snapshot that a task takes before it overwrites its volumes.
func UndoSnapshot(task uint64) string { return fmt.Sprint("before-restore-", task) }

// inPlace reports whether a task, which may be nil, has taken over the volumes that it writes.
func inPlace(t *pb.Task) bool { return t.GetOverwrites() }

// beingRestored reports whether the owner of a volume is overwriting it, and not creating it.
func beingRestored(kv KV, v *pb.Volume) bool {
	t := owningTask(kv, v.GetOwner())
	return inPlace(t) && slices.Contains(t.Scope.WriteVolumes, v.Id)
}

// overwritten returns the existing volumes that a task still owns.
func (a *apply) overwritten(t *pb.Task) (out []*pb.Volume) {
	for _, id := range t.GetScope().GetWriteVolumes() {
		if v := VolumeByID(a.kv, id); v.GetOwner() == TaskOwner(t.Id) {
			out = append(out, v)
		}
	}
	return out
}

func undoOf(t *pb.Task) string { return cmp.Or(t.Undo, UndoSnapshot(t.Id)) }

func hasUndo(t *pb.Task, v *pb.Volume) bool {
	if t.Undo != "" {
		return snapshot(v, t.Undo) != nil
	}
	return snapshot(v, UndoSnapshot(t.Id)).GetOwner() == TaskOwner(t.Id)
}

func (a *apply) asksInPlace(s *pb.TaskScope) bool {
	return s.GetInPlace() && FormatOf(a.kv) >= inPlaceFormat
}

// checkInPlace refuses volumes that are in use, or that could not be rolled back.
func (a *apply) checkInPlace(s *pb.TaskScope) error {
	if !a.asksInPlace(s) {
		return nil
	}
	sorted := slices.Sorted(slices.Values(s.WriteVolumes))
	if len(sorted) == 0 || len(slices.Compact(slices.Clone(sorted))) < len(sorted) {
		return status.Errorf(status.Invalid, "a restore in place must name each of its volumes once")
	}
	if s.Vm != "" {
		var disks []uint64
		for _, name := range VolumesOf(VMByName(a.kv, s.Vm)) {
			disks = append(disks, VolumeByName(a.kv, name).GetId())
		}
		if slices.Sort(disks); !slices.Equal(disks, sorted) {
			return status.Errorf(status.Conflict, "the disks of VM %s were changed concurrently: retry", s.Vm)
		}
	}
	for _, id := range s.WriteVolumes {
		if err := a.checkOverwritable(id, s.Vm); err != nil {
			return err
		}
	}
	return nil
}

// checkOverwritable checks one volume. ofVM is the VM that is restored with it, or "".
func (a *apply) checkOverwritable(id uint64, ofVM string) error {
	v, err := a.find(idName(id))
	if err != nil {
		return err
	}
	for _, vm := range vmsUsing(a.kv, v) {
		if ofVM != "" && vm.Name != ofVM && vm.Roles[v.Name] != RoleCDROM {
			return status.Errorf(status.Held, "volume %s is also a disk of another VM, whose data a restore would replace: remove it from one of them", v.Name)
		}
		if err := checkStopped(vm); err != nil {
			return err
		}
	}
	switch holder := LockHolder(a.kv, idName(id)); {
	case holder != 0:
		return status.Errorf(status.Held, "task %d is rewriting volume %s: wait with `cairn task wait %[1]d`, or cancel it", holder, v.Name)
	case v.HolderSession != "" && !v.Maintenance:
		return inUse(v, ", because a restore would change the disk while it is in use")
	case v.ShrunkFrom > 0:
		return status.Errorf(status.Conflict, "the shrink of volume %s is not final: run `cairn volume undo-shrink %[1]s` first, with --forget to make it final", v.Name)
	case v.Rekeying:
		return status.Errorf(status.Conflict, "the rekey of volume %s has not finished: complete it with `cairn volume rekey %[1]s` first", v.Name)
	case v.Unfinished:
		return status.Errorf(status.Held, "volume %s is the target of an import or a restore that has not finished: restore to a new volume instead", v.Name)
	}
	return cmp.Or(checkTrusted(v), checkNotCopying(v), a.checkLayerRoom(v, len(v.Layers)+2, true))
}

// takeOver gives a new task its volumes and their VM. Tasks that are reading them, such as backups,
// resume after it has ended.
func (a *apply) takeOver(t *pb.Task) {
	if t.Overwrites = a.asksInPlace(t.Scope); !t.Overwrites {
		return
	}
	for _, id := range t.Scope.WriteVolumes {
		v := VolumeByID(a.kv, id)
		v.Owner = TaskOwner(t.Id)
		put(a.kv, key(tVolume, id), v)
		a.kv.Set(key(tTaskIndex, "l", idName(id)), put64(t.Id))
	}
	a.setVMOwner(t.Scope.Vm, TaskOwner(t.Id))
	for _, other := range RunningTasks(a.kv) {
		if slices.ContainsFunc(TaskVolumes(a.kv, other), func(v *pb.Volume) bool { return v.Owner == TaskOwner(t.Id) }) {
			a.requeue(other, fmt.Sprintf("task %d is restoring one of its volumes", t.Id), false)
		}
	}
}

func (a *apply) setVMOwner(name, owner string) {
	if old := VMByName(a.kv, name); old != nil && old.Owner != owner {
		vm := proto.CloneOf(old)
		vm.Owner = owner
		a.storeVM(old, vm)
	}
}

// restoreLock returns the lock of a volume that a task needs and another is restoring, or "".
func restoreLock(kv KV, t *pb.Task) string {
	for _, v := range TaskVolumes(kv, t) {
		if v.Owner != TaskOwner(t.Id) && beingRestored(kv, v) {
			return idName(v.Id)
		}
	}
	return ""
}

// handBack ends a task's ownership of a volume, and stores the volume. The undo snapshot becomes a user's.
func (a *apply) handBack(t *pb.Task, v *pb.Volume) {
	v.Owner = ""
	put(a.kv, key(tVolume, v.Id), v)
	a.endOwner(v.Id, TaskOwner(t.Id), true)
}

// commitInPlace is the commit point of a task that is done. It changes nothing if it fails.
func (a *apply) commitInPlace(t *pb.Task, result *pb.InPlaceResult) error {
	if s := a.standbyOfTask(t); s != nil {
		return a.atomically(func(a *apply) error { return a.commitStandby(t, s, result) })
	}
	if !inPlace(t) {
		return nil
	}
	return a.atomically(func(a *apply) error {
		for _, name := range VolumesOf(result.GetVm()) {
			if err := (taskRights{a.kv, t}).volume(name, mayWrite); err != nil {
				return err
			}
		}
		a.detachOwned(t)
		for _, v := range a.overwritten(t) {
			if err := cmp.Or(a.closeWritten(t, v), tagRestored(v, result.GetBackups()[v.Id])); err != nil {
				return err
			}
			a.noteRemoved(t, v, result.GetVm())
			a.handBack(t, v)
			a.renewGenerations(vmsUsing(a.kv, v)...)
		}
		return a.redefine(VMByName(a.kv, t.Scope.Vm), result.GetVm())
	})
}

// closeWritten puts a new top above the layer that a task has written, as an abandoned snapshot does.
func (a *apply) closeWritten(t *pb.Task, v *pb.Volume) error {
	if !hasUndo(t, v) {
		return noSnapshot(v, UndoSnapshot(t.Id))
	}
	written := layer(v, v.Top)
	endMaintenance(v)
	if err := cmp.Or(a.checkLayerRoom(v, len(v.Layers)+1, true), a.growLayer(v, written.Id)); err != nil {
		return err
	}
	a.keysPrepared(v)
	a.beginHistory(v)
	giveUpOpen(v)
	written.MayStay = a.layersMayStay(v)
	return nil
}

// RestoredFromTag names the backup from which a volume was last restored.
const RestoredFromTag = "restored-from"

func tagRestored(v *pb.Volume, backup string) error {
	if backup == "" {
		return nil
	}
	setTag(v, RestoredFromTag, backup)
	delete(v.Tags, UnfinishedTag)
	return checkTags(v.Tags)
}

func setTag(v *pb.Volume, name, value string) {
	if v.Tags == nil {
		v.Tags = map[string]string{}
	}
	v.Tags[name] = value
}

// redefine stores a VM's restored definition. What ties the VM to this cluster stays: its name, tenant,
// placement, NICs and transports.
func (a *apply) redefine(old, restored *pb.VM) error {
	if old == nil || restored == nil {
		return nil
	}
	vm := definitionOf(restored)
	vm.Name, vm.Host, vm.Needs, vm.Nics, vm.Transports = old.Name, old.Host, old.Needs, proto.CloneOf(old).Nics, nil
	var left []string
	for _, name := range VolumesOf(old) {
		if !slices.Contains(VolumesOf(vm), name) {
			left = append(left, name)
		} else if transport := old.Transports[name]; transport != "" {
			SetTransport(vm, name, transport)
		}
	}
	a.retireReplaced(old, left)
	KeepAddresses(vm)
	res, err := a.putVM(&pb.PutVM{Vm: vm, Revision: old.Revision})
	if err != nil {
		return err
	}
	return checkVMSizes(a.kv, old, res.Vm)
}

// endInPlace rolls back the volumes of an ending task that it has not committed.
func (a *apply) endInPlace(t *pb.Task) {
	if !inPlace(t) {
		return
	}
	for _, v := range a.overwritten(t) {
		if t.State == taskPaused { // the metadata is outdated, and a guest may have used the volume since
			a.leaveInDoubt(t, v)
		} else {
			a.undo(t, v)
		}
	}
	if t.State == taskPaused {
		a.keepUnfinished(t)
	}
	a.setVMOwner(t.Scope.Vm, "")
}

// undo returns a volume to its users as it was before the task.
func (a *apply) undo(t *pb.Task, v *pb.Volume) {
	v.Owner = ""
	if put(a.kv, key(tVolume, v.Id), v); !hasUndo(t, v) { // nothing was written
		return
	}
	if _, err := a.rollbackVolume(&pb.RollbackVolume{Volume: idName(v.Id), Snapshot: undoOf(t), NoUndo: true}); err != nil {
		a.event("volume %s cannot be rolled back: %v", v.Name, err)
		a.leaveInDoubt(t, v)
	}
}

func (a *apply) leaveInDoubt(t *pb.Task, v *pb.Volume) {
	setTag(v, UnfinishedTag, fmt.Sprint(t.Id))
	a.handBack(t, v)
	a.event("volume %s may be partly restored: repeat the restore, or roll back to a snapshot", v.Name)
}

const restoredMeanwhile = "the metadata was restored from a backup that was made while this task ran"

// pauseInPlace is part of the first entry after a restore of the metadata. The task may have ended
// after the backup, which only the stores know. So it keeps its volumes until all are trusted.
func (a *apply) pauseInPlace(t *pb.Task) {
	if t.State == taskPaused {
		return
	}
	t.State, t.RetryClockNs, t.Status = taskPaused, 0, uint32(status.Conflict)
	var names []string
	volumes := a.overwritten(t)
	for _, v := range volumes {
		names, t.WrittenLayers = append(names, v.Name), append(t.WrittenLayers, v.Top)
	}
	if slices.ContainsFunc(volumes, func(v *pb.Volume) bool { return !hasUndo(t, v) }) {
		a.endTask(t, taskFailed, fmt.Sprintf("%s, so %s may be partly restored: check the data, or repeat the restore", restoredMeanwhile, listed(names)))
		return
	}
	t.Reason = fmt.Sprintf("%s: it ends when you have run `cairn volume trust` for %s", restoredMeanwhile, listed(names))
	a.storeTask(t)
}

// settleInPlace ends a paused task once all its volumes are trusted. A layer above one that it has
// written proves that it had committed, on all volumes. Otherwise those are rolled back that still
// have its layer as their top.
func (a *apply) settleInPlace(t *pb.Task) {
	if !inPlace(t) || t.State != taskPaused {
		return
	}
	volumes, committed := a.overwritten(t), false
	for i, v := range volumes {
		if v.RestoredUnixNs > 0 {
			return
		}
		committed = committed || len(children(v, t.WrittenLayers[i])) > 0
	}
	outcome := "it had ended since, and its volumes keep their data"
	for i, v := range volumes {
		if committed || v.Top != t.WrittenLayers[i] {
			a.handBack(t, v)
		} else {
			a.undo(t, v)
			outcome = "it had not finished, and is rolled back: repeat the restore"
		}
	}
	a.endTask(t, taskFailed, restoredMeanwhile+"; "+outcome)
}
