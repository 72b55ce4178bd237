// This file removes VMs and undeletes them.

package vmops

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RemoveVM describes the deletion of a VM.
type RemoveVM struct {
	request.Removes `kind:"VM"`

	VM        string       `json:"-" path:"name" doc:"name of the VM"`
	Keep      request.Span `json:"-" query:"keep" flag:"keep" default:"24h" doc:"period during which the VM can be undeleted, such as 12h or 7d"`
	Now       bool         `json:"-" query:"now" flag:"now" doc:"delete permanently: at once for an administrator, otherwise after the minimum undelete period"`
	Disks     bool         `json:"-" query:"disks" flag:"disks" doc:"delete its disks too, with their snapshots; undeleting the VM brings them back"`
	DeleteTPM bool         `json:"-" query:"deleteTpm" flag:"delete-tpm" doc:"delete the TPM state although it has been used, and may hold the only key to the disks"`
}

// Remove removes a VM's definition and its auxiliary volumes. Its disks stay, unless r says otherwise.
func (s VMService) Remove(ctx context.Context, r RemoveVM) error {
	name, keep := r.VM, r.Keep.Duration()
	if r.Now {
		keep = 0
	}
	if err := s.checkRemoval(ctx, r); err != nil {
		return err
	}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: name, KeepSeconds: units.Seconds(keep), Disks: r.Disks}}})
	if err != nil {
		return err
	}
	if d := res.DeletedVm; d != nil {
		why := ""
		if d.PurgeUnixNs-d.DeletedUnixNs > units.Seconds(keep)*1e9 {
			why = volumeops.KeptLonger
		}
		s.Say("VM %s has been removed; you can restore it with `cairn vm undelete id:%d` until %s%s", name, d.Vm.Id, units.Time(d.PurgeUnixNs), why)
	}
	for _, disk := range res.GetVm().GetDisks() {
		if slices.ContainsFunc(res.Volumes, func(v *pb.Volume) bool { return v.Name == disk }) {
			continue
		}
		if err := s.removeOwn(ctx, res.Vm, disk, keep); err != nil {
			return status.Errorf(status.Of(err), "VM %s has been removed, but its auxiliary volume %s could not be: %w", name, disk, err)
		}
	}
	if disks := strings.Join(state.DisksOf(res.Vm), ", "); r.Disks {
		s.Say("its disks have been removed: %s", disks)
	} else if disks != "" {
		s.Say("its disks are kept: %s", disks)
	}
	return nil
}

// checkRemoval makes the checks that need the VM's hosts.
func (s VMService) checkRemoval(ctx context.Context, r RemoveVM) error {
	vm, err := s.Get(ctx, r.VM)
	if err != nil || vm.Desired != "stopped" { // the metadata refuses any other
		return err
	}
	if !r.DeleteTPM {
		if err := s.checkNoUsedTPM(ctx, vm, ", or add --delete-tpm"); err != nil {
			return err
		}
	}
	if !r.Disks {
		return nil
	}
	for _, disk := range state.DisksOf(vm) {
		v, err := s.Meta.Volume(ctx, disk)
		if err == nil && len(v.Layers) > 0 && volumeops.IsDetached(v) { // a client may be reading its snapshots
			err = s.Meta.Unused(ctx, disk, "")
		}
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	return nil
}

// removeOwn removes disk if it is an auxiliary volume of this VM, and otherwise does nothing. A disc
// is not kept: it has no data of its own, and would keep its image from being removed.
func (s VMService) removeOwn(ctx context.Context, vm *pb.VM, disk string, keep time.Duration) error {
	v, err := s.Meta.Volume(ctx, disk)
	if status.Of(err) == status.NotFound || err == nil && v.Tags[state.AuxiliaryTag] != vm.Name {
		return nil
	}
	if vm.Roles[disk] == state.RoleCDROM && vm.Id == 0 { // a VM with an id may have snapshots with the disc
		keep = 0
	}
	if err != nil {
		return err
	}
	if err = volumeops.Volumes(s.Session).Remove(ctx, volumeops.RemoveVolume{Name: disk, Keep: request.Span(keep)}); status.Of(err) == status.Held && volumeops.IsDetached(v) && len(v.Layers) > 0 { // as by a clone of the VM
		s.Say("keeping volume %s, which you can remove later with `cairn volume rm %[1]s`: %s", disk, status.Plain(err))
		return nil
	}
	return err
}

// UndeleteVM describes the return of a deleted VM.
type UndeleteVM struct {
	request.Acts

	VM           string   `json:"-" path:"name" doc:"name of the VM, or id:N"`
	Name         string   `json:"name,omitempty" flag:"name" doc:"new name of the VM (default: its old name)"`
	Without      []string `json:"without,omitempty" flag:"without,list" doc:"volumes to leave out"`
	NewAddresses bool     `json:"newAddresses,omitempty" flag:"new-addresses" doc:"give the NICs new MAC and IP addresses, and the guest a new cloud-init instance ID"`
}

// Undelete restores a deleted VM as a stopped VM, with its snapshots and its deleted volumes.
func (s VMService) Undelete(ctx context.Context, r UndeleteVM) (*pb.VM, error) {
	op := &pb.UndeleteVM{Vm: r.VM, Name: r.Name, Without: r.Without, NewAddresses: r.NewAddresses}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_UndeleteVm{UndeleteVm: op}})
	if err != nil {
		return nil, err
	}
	return res.Vm, s.RenewSeed(ctx, res.Vm)
}

// DeletedVM is the JSON form of a VM that can be undeleted.
type DeletedVM struct {
	_ struct{} `doc:"a VM that can be undeleted"`

	ID      uint64   `json:"id" doc:"ID, which is never reused"`
	Name    string   `json:"name" doc:"name"`
	Tenant  string   `json:"tenant,omitempty" doc:"tenant that it belongs to"`
	CPUs    uint32   `json:"cpus" doc:"number of vCPUs"`
	Memory  uint64   `json:"memoryBytes" doc:"size of the memory"`
	Disks   []string `json:"disks" doc:"its volumes"`
	Deleted string   `json:"deleted" doc:"when it was deleted, in RFC 3339"`
	Until   string   `json:"until" doc:"when it is removed permanently"`
}

// Deleted returns the VMs that can be undeleted.
func (s VMService) Deleted(ctx context.Context) ([]DeletedVM, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVms{DeletedVms: true}})
	views := []DeletedVM{}
	for _, d := range rep.GetDeletedVms() {
		views = append(views, DeletedVM{ID: d.Vm.Id, Name: d.Vm.Name, Tenant: d.Vm.GetNeeds().GetTenant(), CPUs: d.Vm.Cpus, Memory: d.Vm.MemoryBytes,
			Disks: state.VolumesOf(d.Vm), Deleted: units.Time(d.DeletedUnixNs), Until: units.Time(d.PurgeUnixNs)})
	}
	return views, err
}

// checkVMsGone is checkVolumesGone for VMs.
func checkVMsGone(ctx context.Context, s *admin.Session, names []string, permanent bool) error {
	if !permanent {
		return nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVms{DeletedVms: true}})
	deleted := rep.GetDeletedVms()
	slices.SortFunc(deleted, func(a, b *pb.DeletedVM) int { return cmp.Compare(b.DeletedUnixNs, a.DeletedUnixNs) })
	for _, name := range names {
		i := slices.IndexFunc(deleted, func(d *pb.DeletedVM) bool { return d.Vm.Name == name || volumeops.ByID(d.Vm.Id) == name })
		if i < 0 {
			continue
		}
		kept, err := volumeops.Volumes(s).Retention(ctx)
		if err != nil {
			return err
		}
		d := deleted[i]
		left := time.Until(time.Unix(0, d.PurgeUnixNs)) - time.Minute // clocks differ
		if kept.MinimumSeconds == 0 || left.Seconds() > float64(kept.MinimumSeconds) || !volumeops.Volumes(s).BoundByMinimum(ctx) {
			return status.Errorf(status.Conflict, "VM %s is already deleted, but can be undeleted until %s: to delete it permanently, run `cairn vm undelete %s`, then `cairn vm rm %[1]s --now`",
				d.Vm.Name, units.Time(d.PurgeUnixNs), volumeops.ByID(d.Vm.Id))
		}
		s.Say("VM %s can be undeleted until %s%s", name, units.Time(d.PurgeUnixNs), volumeops.KeptLonger)
	}
	return err
}
