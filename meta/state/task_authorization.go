// This file authorizes what a task does. A task may touch only what its scope lists and what it has
// created, and a tenant's task is restricted like that tenant's users. The leader checks a command
// before it appends it to the log, and the state machine checks it again.

package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/quote"
	"github.com/cairnstore/cairn/proto/status"
)

// right is a task's right to a volume or VM. Each includes the ones before it.
type right int

const (
	mayRead  right = iota + 1 // also to take snapshots, and to delete its own
	mayWrite                  // to have its gateway rewrite it
	mayAll                    // the task has created it
)

// taskRights is the view of a running task.
type taskRights struct {
	kv KV
	t  *pb.Task
}

// TaskOf returns the task of a running attempt, for a caller with the key of the given host. host is
// "" for a caller that has full access anyway.
func TaskOf(kv KV, at *pb.TaskAttempt, host string) (*pb.Task, error) {
	t, err := CurrentTask(kv, at)
	if err == nil && host != "" && host != t.Host {
		return nil, status.Errorf(status.Permission, "task %d is not assigned to host %s", t.Id, host)
	}
	return t, err
}

func (r taskRights) refuse(format string, args ...any) error {
	return status.Errorf(status.Permission, "task %d may not %s", r.t.Id, quote.Sprintf(format, args...))
}

// volume checks the task's right to a volume, or to VOLUME@SNAPSHOT.
func (r taskRights) volume(name string, need right) error {
	name, _ = ids.ParseName(name)
	v, has := VolumeByName(r.kv, name), right(0)
	switch {
	case v == nil || r.t.Tenant != "" && v.Tenant != r.t.Tenant:
		return NoVolume(name)
	case slices.Contains(r.t.Scope.WriteVolumes, v.Id): // even if it owns the volume, to restore it
		has = mayWrite
	case v.Owner == TaskOwner(r.t.Id):
		has = mayAll
	case slices.Contains(r.t.Scope.ReadVolumes, v.Id), slices.Contains(r.t.MarkedVolumes, v.Id): // a disk may have left the VM since
		has = mayRead
	case v.DeletedUnixNs == 0 && slices.Contains(VolumesOf(VMByName(r.kv, r.t.Scope.Vm)), v.Name):
		has = mayRead
	}
	if has < need {
		return r.refuse("do this with volume %s", v.Name)
	}
	return nil
}

func (r taskRights) vm(name string, need right) error {
	vm := VMByName(r.kv, name)
	switch {
	case vm == nil || r.t.Tenant != "" && vm.GetNeeds().GetTenant() != r.t.Tenant:
		return NoVM(name)
	case vm.Owner == TaskOwner(r.t.Id) && !inPlace(r.t), name == r.t.Scope.Vm && need == mayRead:
		return nil
	}
	return r.refuse("do this with VM %s", name)
}

// grow allows a task to grow a volume that it has created, or whose growth would be rolled back.
func (r taskRights) grow(op *pb.ResizeVolume) error {
	if v := VolumeByName(r.kv, op.Volume); v != nil && inPlace(r.t) && hasUndo(r.t, v) {
		return r.volume(op.Volume, mayWrite)
	}
	return r.volume(op.Volume, mayAll)
}

func (r taskRights) creates() error {
	if !r.t.Scope.Creates {
		return r.refuse("create volumes or VMs")
	}
	return nil
}

// actsFor refuses owners and holders of snapshots other than the task, its policy and, if it has a
// repository, backups.
func (r taskRights) actsFor(owners ...string) error {
	for _, o := range owners {
		switch {
		case o == "", o == TaskOwner(r.t.Id):
		case r.t.Policy != "" && o == OwnerPolicy+":"+r.t.Policy:
		case r.t.Scope.Repository != "" && OwnerKind(o) == OwnerBackup:
		default:
			return r.refuse("act for %s", o)
		}
	}
	return nil
}

// ownSnapshot refuses to delete a snapshot, or to change its owner, unless it is the task's own.
func (r taskRights) ownSnapshot(volume, name string) error {
	if err := r.volume(volume, mayRead); err != nil || r.volume(volume, mayAll) == nil {
		return err
	}
	v := VolumeByName(r.kv, volume)
	if l := snapshot(v, name); l != nil && (OwnerOf(l) == "" || r.actsFor(OwnerOf(l)) != nil) {
		return r.refuse("change snapshot %s of volume %s, which it does not own", name, v.Name)
	}
	return nil
}

func (r taskRights) nameSnapshots(op *pb.NameSnapshots) error {
	for _, c := range op.GetCuts() {
		if err := r.volume(idName(c.VolumeId), mayRead); err != nil {
			return err
		}
	}
	return cmp.Or(r.actsFor(op.GetOwner()), r.actsFor(op.GetHolds()...))
}

func (r taskRights) updateSnapshot(op *pb.UpdateSnapshot) error {
	err := cmp.Or(r.volume(op.Volume, mayRead), r.actsFor(op.GetOwner(), op.Hold, op.Release))
	if err == nil && op.Owner != nil {
		err = r.ownSnapshot(op.Volume, op.Name)
	}
	return err
}

// putVM allows a VM whose disks are the task's own. A CD-ROM need only be readable.
func (r taskRights) putVM(op *pb.PutVM) error {
	vm, err := op.GetVm(), r.creates()
	if !op.GetCreate() {
		err = r.vm(vm.GetName(), mayAll)
	}
	for _, disk := range VolumesOf(vm) {
		need := mayAll
		if vm.Roles[disk] == RoleCDROM {
			need = mayRead
		}
		err = cmp.Or(err, r.volume(disk, need))
	}
	return err
}

func (r taskRights) deleteVMSnapshot(op *pb.DeleteVMSnapshot) error {
	if err := r.vm(op.Vm, mayRead); err != nil || r.vm(op.Vm, mayAll) == nil {
		return err
	}
	for _, snap := range VMSnapshotsNamed(r.kv, VMByName(r.kv, op.Vm), op.Name) {
		for _, m := range snap.Volumes {
			if err := r.ownSnapshot(idName(m.VolumeId), op.Name); err != nil && !m.Missing {
				return err
			}
		}
	}
	return nil
}

func (r taskRights) assembleVM(op *pb.AssembleVM) error {
	for _, name := range op.Retire {
		if err := r.volume(name, mayAll); err != nil {
			return err
		}
	}
	made := &pb.Volume{Tenant: r.t.Tenant, Owner: TaskOwner(r.t.Id)}
	return checkSteps(r.kv, op, made, func(kv KV, step *pb.Command) error { return TaskMay(kv, r.t, step) })
}

// TaskMay refuses a command that is outside the scope of a running task.
func TaskMay(kv KV, t *pb.Task, cmd *pb.Command) error {
	c, op := rowOf(cmd)
	return c.checkTask(taskRights{kv, t}, op)
}

// ActsAsTenant returns the tenant whose restrictions apply to a task's command (Narrow), or "".
// Commands about snapshots are exempt: TaskMay is stricter, and they name owners that users cannot.
func ActsAsTenant(t *pb.Task, cmd *pb.Command) string {
	if cmd.GetUpdateTask() != nil || cmd.GetReportRun() != nil || cmd.GetUpdateSnapshot() != nil || snapshotsIn(cmd) != nil {
		return ""
	}
	return t.Tenant
}

// taskCalls are the methods of HostControl that a task may call, with the right that it needs to
// the volume or VM in the request.
var taskCalls = map[string]right{
	"BorrowVolume":    mayRead,
	"UnusedVolume":    mayRead,
	"RecordVolume":    mayRead,
	"DiffVolume":      mayRead,
	"PrepareCut":      mayRead, // also freezes the guest's file systems
	"HoldCut":         mayRead,
	"ReleaseCut":      mayRead,
	"ReclaimVolume":   mayRead,
	"VolumeStats":     mayRead,
	"ShowVM":          mayRead,
	"FlattenVolume":   mayWrite,
	"RekeyVolume":     mayWrite,
	"RotateVolumeKey": mayWrite,
	"RefreshVolume":   mayWrite,
	"RenewSeed":       mayWrite,
	"DetachVolume":    mayAll,
	"StartVM":         mayAll,
	"StopVM":          mayAll,
	"ExecVM":          mayAll,
	"VMLog":           mayAll,
}

// TaskMayCall refuses a call to a host that is outside the scope of a running task.
func TaskMayCall(kv KV, call *pb.TaskCall) error {
	t, err := TaskOf(kv, call.Task, call.Host)
	if err != nil {
		return err
	}
	r, need := taskRights{kv, t}, taskCalls[call.Method]
	switch {
	case taskStoreCalls[call.Method] != 0:
		return r.store(call.Store, taskStoreCalls[call.Method])
	case need == 0:
		return r.refuse("call %s", call.Method)
	case call.Volume != "":
		return r.volume(call.Volume, need)
	}
	return r.vm(call.Vm, need)
}

// TaskMayGive refuses to assign a volume to a host for a task that may not read it, or if that host
// could then take it from its users.
func TaskMayGive(kv KV, t *pb.Task, op *pb.GiveVolume) error {
	r := taskRights{kv, t}
	if err := r.volume(op.Volume, mayRead); err != nil || ids.IsSnapshot(op.Volume) {
		return err
	}
	if v := VolumeByName(kv, op.Volume); v.HolderHost != "" && v.HolderHost != op.Host && !v.Borrowed && !v.Maintenance {
		return r.refuse("take volume %s from host %s", v.Name, v.HolderHost)
	}
	return nil
}

// TaskMayBackUp refuses a backup of the metadata to a task whose scope lacks it.
func TaskMayBackUp(t *pb.Task) error {
	if !t.Scope.Metadata {
		return taskRights{t: t}.refuse("back up the metadata")
	}
	return nil
}

// taskScope refuses a scope that reaches beyond the tenant.
func (s scope) taskScope(ts *pb.TaskScope) error {
	for _, id := range slices.Concat(ts.GetReadVolumes(), ts.GetWriteVolumes()) {
		if err := s.volume(idName(id)); err != nil {
			return err
		}
	}
	switch {
	case ts.GetMetadata():
		return s.adminOnly("backing up the metadata")
	case len(ts.GetStores()) > 0:
		return s.adminOnly("replacing a store")
	case ts.GetVm() != "":
		return s.vm(ts.Vm)
	}
	return nil
}

// task returns a not-found error unless a task belongs to the tenant.
func (s scope) task(id uint64) error {
	if TaskByID(s.kv, id).GetTenant() != s.tenant {
		return NoTask(id)
	}
	return nil
}
