// This file creates, lists and removes the snapshots of VMs, and rolls a VM back to one.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SnapshotVM describes a snapshot of a VM to take.
type SnapshotVM struct {
	request.Creates

	VM    string `json:"-" path:"name" doc:"name of the VM"`
	Name  string `json:"name,omitempty" flag:"name" doc:"name of the snapshot (default: the current time)"`
	Owner string `json:"-"` // as in pb.Layer; "" for a user's
}

// WantVMSnapshot parses VM@SNAPSHOT.
func WantVMSnapshot(s string) (vm, snapshot string, err error) {
	if vm, snapshot = ids.ParseName(s); vm == "" || snapshot == "" {
		return "", "", status.Errorf(status.Invalid, "%q is not a valid name of a VM's snapshot: use VM@SNAPSHOT", s)
	}
	return vm, snapshot, nil
}

// Snapshot takes a snapshot of a VM's definition and of all its volumes at one instant. If the VM is
// changed meanwhile, the volumes are cut again.
func (s VMService) Snapshot(ctx context.Context, r SnapshotVM) (*pb.VMSnapshot, error) {
	if s.IfNotExists() {
		return s.ensureSnapshot(ctx, r)
	}
	r.Name = cmp.Or(r.Name, volumeops.DefaultSnapshotName())
	if err := state.CheckName("snapshot", r.Name); err != nil {
		return nil, err
	}
	return volumeops.RetrySnapshot(ctx, func() (*pb.VMSnapshot, error) { return s.snapshotOnce(ctx, r) })
}

func (s VMService) snapshotOnce(ctx context.Context, r SnapshotVM) (*pb.VMSnapshot, error) {
	switch _, err := s.SnapshotNamed(ctx, r.VM, r.Name); { // refuse before the guest is frozen
	case err == nil:
		return nil, status.Errorf(status.Exists, "VM %s: snapshot %s already exists: choose another name", r.VM, r.Name)
	case status.Of(err) != status.NotFound:
		return nil, err
	}
	vm, err := s.Get(ctx, r.VM)
	if err != nil {
		return nil, err
	}
	var res *pb.Result
	_, err = volumeops.Snapshots(s.Session).Take(ctx, volumeops.GroupSnapshot{
		Volumes: state.VolumesOf(vm), Tpm: state.VolumeWithRole(vm, state.RoleTPM), Op: &pb.NameSnapshots{Name: r.Name, Owner: r.Owner},
		Commit: func(op *pb.NameSnapshots, frozen []string) (err error) {
			whole := &pb.SnapshotVM{Vm: vm.Name, Revision: vm.Revision, Snapshots: op, Frozen: slices.Contains(frozen, vm.Name)}
			res, err = s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_SnapshotVm{SnapshotVm: whole}})
			return err
		}})
	if err != nil {
		return nil, err
	}
	return res.VmSnapshot, nil
}

// SnapshotsOf returns the snapshots of a VM, oldest first.
func (s VMService) SnapshotsOf(ctx context.Context, vm string) ([]*pb.VMSnapshot, error) {
	return s.querySnapshots(ctx, vm, "")
}

// SnapshotNamed returns one snapshot of a VM.
func (s VMService) SnapshotNamed(ctx context.Context, vm, name string) (*pb.VMSnapshot, error) {
	list, err := s.querySnapshots(ctx, vm, name)
	if err != nil {
		return nil, err
	}
	if name == "" || len(list) == 0 {
		return nil, state.NoVMSnapshot(vm, name)
	}
	return list[0], nil
}

func (s VMService) querySnapshots(ctx context.Context, vm, name string) ([]*pb.VMSnapshot, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_VmSnapshots{VmSnapshots: &pb.VMSnapshotQuery{Vm: vm, Name: name}}})
	return rep.GetVmSnapshots(), err
}

// VMSnapshot is the JSON form of a snapshot of a VM.
type VMSnapshot struct {
	_ struct{} `doc:"a snapshot of a VM"`

	VM      string   `json:"vm" doc:"name of the VM"`
	Name    string   `json:"name" doc:"name"`
	Created string   `json:"created" doc:"when it was created, in RFC 3339"`
	Frozen  bool     `json:"frozen" doc:"whether the guest agent had frozen the file systems"`
	Owner   string   `json:"owner,omitempty" doc:"the part of cairn that took it and will delete it; absent for a user's"`
	CPUs    uint32   `json:"cpus" doc:"number of vCPUs"`
	Memory  uint64   `json:"memoryBytes" doc:"size of the memory"`
	Disks   []string `json:"disks" doc:"its volumes, by their names at that time"`
	Missing []string `json:"missing,omitempty" doc:"volumes that were deleted since, or whose snapshot was"`

	ETag string `json:"etag,omitempty" doc:"identifies the object and its settings, for If-Match"`
}

// ViewVMSnapshot converts a snapshot of a VM to its JSON form.
func ViewVMSnapshot(snap *pb.VMSnapshot) VMSnapshot {
	w := VMSnapshot{VM: snap.Vm.Name, Name: snap.Name, Created: units.Time(snap.CreatedUnixNs), Frozen: snap.Frozen, Owner: snap.Owner,
		CPUs: snap.Vm.Cpus, Memory: snap.Vm.MemoryBytes, Disks: state.VolumesOf(snap.Vm), ETag: etag.Of(snap)}
	for _, m := range snap.Volumes {
		if m.Missing {
			w.Missing = append(w.Missing, m.Name)
		}
	}
	return w
}

// ListSnapshots returns the snapshots of a VM, or of all VMs if vm is "". It omits those that exist
// only as the parents of a clone's disks.
func (s VMService) ListSnapshots(ctx context.Context, vm string) ([]VMSnapshot, error) {
	vms := []*pb.VM{{Name: vm}}
	if vm == "" {
		all, err := s.List(ctx)
		if err != nil {
			return nil, err
		}
		vms = slices.DeleteFunc(all, func(vm *pb.VM) bool { return vm.Id == 0 }) // it never had a snapshot
	}
	views := []VMSnapshot{}
	for _, each := range vms {
		list, err := s.SnapshotsOf(ctx, each.Name)
		if err != nil && (vm != "" || status.Of(err) != status.NotFound) {
			return nil, err
		}
		for _, snap := range list {
			if snap.Owner != state.OwnerClone {
				views = append(views, ViewVMSnapshot(snap))
			}
		}
	}
	return views, nil
}

// RemoveVMSnapshot names the snapshot to delete.
type RemoveVMSnapshot struct {
	request.Removes `kind:"VM snapshot"`

	VM       string `json:"-" path:"name" doc:"name"`
	Snapshot string `json:"-" path:"snapshot" doc:"snapshot name"`
}

// RemoveSnapshot deletes a snapshot of a VM with those of its volumes, and starts to reclaim their
// space. It refuses if a client is reading one of them.
func (s VMService) RemoveSnapshot(ctx context.Context, r RemoveVMSnapshot) error {
	snap, err := s.SnapshotNamed(ctx, r.VM, r.Snapshot)
	if err != nil {
		return err
	}
	var volumes []string
	for _, m := range snap.Volumes {
		v, err := s.Meta.Volume(ctx, volumeops.ByID(m.VolumeId))
		if m.Missing || status.Of(err) == status.NotFound || v.GetDeletedUnixNs() > 0 {
			continue
		}
		if err == nil {
			err = s.Meta.Unused(ctx, ids.SnapshotName(v.Name, r.Snapshot), "")
		}
		if err != nil {
			return err
		}
		volumes = append(volumes, v.Name)
	}
	if err := s.MarkSnapshotDeleted(ctx, r.VM, r.Snapshot); err != nil {
		return err
	}
	for _, volume := range volumes {
		if err := volumeops.Snapshots(s.Session).Reclaim(ctx, volume, false); err != nil {
			return fmt.Errorf("the snapshot is deleted, but its space has not been reclaimed: %w", err)
		}
	}
	return nil
}

func (s VMService) MarkSnapshotDeleted(ctx context.Context, vm, name string) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteVmSnapshot{DeleteVmSnapshot: &pb.DeleteVMSnapshot{Vm: vm, Name: name}}})
}

// RollbackVM describes a rollback of a VM.
type RollbackVM struct {
	request.Acts

	VM           string   `json:"-" path:"name" doc:"name of the VM"`
	Snapshot     string   `json:"-" path:"snapshot" doc:"snapshot name"`
	Without      []string `json:"without,omitempty" flag:"without,list" doc:"volumes that are not rolled back"`
	NewAddresses bool     `json:"newAddresses,omitempty" flag:"new-addresses" doc:"give the NICs new MAC and IP addresses, and the guest a new cloud-init instance ID"`
	Restart      bool     `json:"restart,omitempty" flag:"restart" doc:"shut the VM down if it is running, and start it after the rollback"`
	Force        bool     `json:"force,omitempty" flag:"force" doc:"with --restart, force the VM off without a guest shutdown"`
	NoUndo       bool     `json:"noUndo,omitempty" flag:"no-undo" doc:"discard the present contents of the volumes, so that the rollback cannot be undone"`
}

// Rollback reverts a VM's definition and volumes to a snapshot, all of them or none.
func (s VMService) Rollback(ctx context.Context, r RollbackVM) (err error) {
	snap, err := s.SnapshotNamed(ctx, r.VM, r.Snapshot)
	if err == nil {
		err = checkComplete(snap, r.Without)
	}
	if err != nil {
		return err
	}
	old, err := s.Get(ctx, r.VM)
	if err != nil {
		return err
	}
	rollBack := func() (*pb.Result, error) {
		op := &pb.RollbackVM{Vm: r.VM, Snapshot: r.Snapshot, Without: r.Without, NewAddresses: r.NewAddresses, NoUndo: r.NoUndo}
		return s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_RollbackVm{RollbackVm: op}})
	}
	res, err := rollBack()
	if state.IsNotStopped(err) { // and nothing else is in the way
		if !r.Restart {
			return fmt.Errorf("%w, or add --restart", err)
		}
		if old.Desired == "paused" && !r.Force {
			return status.Errorf(status.Held, "VM %s is paused, so its guest cannot shut down: run `cairn vm resume %[1]s` first, or add --force", r.VM)
		}
		if err := s.checkRestartQuota(ctx, old.GetNeeds().GetTenant(), snap.Vm); err != nil {
			return fmt.Errorf("VM %s was not rolled back and is still %s, because it could not start again: %w", r.VM, old.Desired, err)
		}
		if err := s.Stop(ctx, StopVM{VM: r.VM, Force: r.Force}); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, s.startAfterRollback(ctx, r, res.GetVm() != nil)) }()
		res, err = rollBack()
	}
	if err != nil && !errors.Is(err, metaclient.ErrUnrecorded) {
		return err
	}
	s.reportRollback(old, res)
	for _, name := range state.VolumesOf(res.Vm) {
		if role := res.Vm.Roles[name]; role == state.RoleSeed || role == state.RoleCDROM || slices.Contains(r.Without, name) { // no guest writes to the former two
			continue
		}
		if v, err := s.Meta.Volume(ctx, name); err == nil { // an event names the snapshot too
			volumeops.Snapshots(s.Session).ReportUndo(v, r.Snapshot)
		}
	}
	s.reportKeptRules(snap.Vm, res.Vm)
	return errors.Join(s.RenewSeed(ctx, res.Vm), err)
}

// checkRestartQuota refuses a definition with which a VM of tenant could not start after a stop.
func (s VMService) checkRestartQuota(ctx context.Context, tenant string, vm *pb.VM) error {
	if tenant == "" {
		return nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	at := slices.IndexFunc(rep.GetTenants(), func(t *pb.Tenant) bool { return t.Name == tenant })
	if err != nil || at < 0 {
		return err
	}
	all, err := s.List(ctx)
	return cmp.Or(err, state.CheckRestartQuota(rep.Tenants[at], vm, all))
}

// startAfterRollback starts a VM that was stopped for a rollback. Its error says whether that was done.
func (s VMService) startAfterRollback(ctx context.Context, r RollbackVM, done bool) error {
	switch err := s.Start(ctx, StartVM{VM: r.VM}); {
	case err == nil:
		return nil
	case done:
		return fmt.Errorf("VM %s was rolled back to snapshot %s, but is stopped, because it could not start again: %w", r.VM, r.Snapshot, err)
	default:
		return fmt.Errorf("VM %s is stopped, because it could not start again: %w", r.VM, err)
	}
}

// checkComplete returns an error if a snapshot lacks a volume that is needed: one that is neither in
// without nor a disc.
func checkComplete(snap *pb.VMSnapshot, without []string) error {
	for _, m := range snap.Volumes {
		if m.Missing && !slices.Contains(without, m.Name) && snap.Vm.Roles[m.Name] != state.RoleCDROM {
			return state.IncompleteSnapshot(snap, m)
		}
	}
	return state.CheckWithout(snap.Volumes, without)
}

// reportRollback tells the user which volumes have left the VM or returned to it.
func (s VMService) reportRollback(old *pb.VM, res *pb.Result) {
	had, has := state.VolumesOf(old), state.VolumesOf(res.Vm)
	for _, v := range res.Volumes {
		had = slices.DeleteFunc(had, func(name string) bool { return name == v.Name })
	}
	s.reportRetired(res.Volumes)
	if left := slices.DeleteFunc(slices.Clone(had), func(name string) bool { return slices.Contains(has, name) }); len(left) > 0 {
		s.Say("no longer disks of VM %s, and kept unchanged: %s", old.Name, strings.Join(left, ", "))
	}
	if back := slices.DeleteFunc(has, func(name string) bool { return slices.Contains(had, name) }); len(back) > 0 {
		s.Say("disks of VM %s again: %s", old.Name, strings.Join(back, ", "))
	}
}

// reportRetired tells the user about auxiliary volumes that were deleted.
func (s VMService) reportRetired(volumes []*pb.Volume) {
	for _, v := range volumes {
		s.Say("volume %s has been removed; you can restore it with `cairn volume undelete id:%d` until %s", v.Name, v.Id, units.Time(v.PurgeUnixNs))
	}
}

func (s VMService) ensureSnapshot(ctx context.Context, r SnapshotVM) (*pb.VMSnapshot, error) {
	if r.Name == "" {
		return nil, volumeops.ErrUnnamedSnapshot
	}
	what := "snapshot " + ids.SnapshotName(r.VM, r.Name)
	return admin.Ensure(s.Session, what, func() (*pb.VMSnapshot, error) {
		snap, err := findVMSnapshot(ctx, s.Session, r.VM, r.Name)
		var d admin.Differences
		d.Compare("owner", snap.GetOwner(), r.Owner)
		return snap, cmp.Or(err, d.Err(what))
	}, func() (*pb.VMSnapshot, error) { return s.Snapshot(ctx, r) })
}

func findVMSnapshot(ctx context.Context, s *admin.Session, vm, name string) (*pb.VMSnapshot, error) {
	if _, err := VMs(s).Get(ctx, vm); err != nil {
		return nil, err
	}
	return admin.LookedUp(VMs(s).SnapshotNamed(ctx, vm, name))
}

func init() { admin.ObjectKinds["VM snapshot"] = admin.ObjectKind{Read: readVMSnapshot, Parent: "VM"} }

func readVMSnapshot(ctx context.Context, s *admin.Session, name string) (any, error) {
	vm, snapshot := ids.ParseName(name)
	return findVMSnapshot(ctx, s, vm, snapshot)
}
