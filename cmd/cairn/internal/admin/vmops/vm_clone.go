// This file creates a VM as a clone of another.

package vmops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// VMCopy has the options of the operations that create a VM from another's definition.
type VMCopy struct {
	Hostname    string   `json:"hostname,omitempty" flag:"hostname" doc:"host name of a guest with a new cloud-init identity (default: the VM's name)"`
	NICs        []string `json:"nics,omitempty" flag:"nic" sample:"network=lan" doc:"NIC in place of the original's, as for \"cairn vm create\""`
	NoNICs      bool     `json:"noNics,omitempty" flag:"no-nics" doc:"leave out all NICs"`
	Tenant      *string  `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the VM and its volumes; empty for none (default: the original's)"`
	Without     []string `json:"without,omitempty" flag:"without,list" doc:"volumes to leave out"`
	CopySecrets bool     `json:"copySecrets,omitempty" flag:"copy-secrets" doc:"give another tenant the original's TPM keys, cloud-init user data and authorized SSH keys"`
	Crossing
}

// CloneVM describes a new VM that starts as a copy-on-write clone of another.
type CloneVM struct {
	request.Creates

	VM       string `json:"-" path:"name" doc:"name of the VM"`
	Snapshot string `json:"snapshot,omitempty" doc:"snapshot to clone (default: the VM's present state)"`
	Name     string `json:"name" doc:"name of the new VM"`
	NewTPM   bool   `json:"newTpm,omitempty" flag:"new-tpm" doc:"give the clone an empty TPM instead of a copy"`
	VMCopy

	nics []*pb.NIC // NICs, parsed
}

// Clone creates a stopped VM with clones of another's volumes, and with its own MACs, addresses,
// host name and cloud-init instance ID. The VM and its volumes are created in one metadata command.
func (s VMService) Clone(ctx context.Context, r CloneVM) (vm *pb.VM, err error) {
	r.Hostname = cmp.Or(r.Hostname, seed.HostnameOf(r.Name))
	r.nics, err = ParseNICs(r.NICs)
	if err == nil && s.IfNotExists() {
		return s.ensureClone(ctx, r)
	}
	if err := cmp.Or(err, s.CheckNameFree(ctx, r.Name), seed.Seed{Hostname: r.Hostname}.Possible()); err != nil {
		return nil, err
	}
	var snap *pb.VMSnapshot
	if r.Snapshot != "" {
		snap, err = s.SnapshotNamed(ctx, r.VM, r.Snapshot)
	} else if snap, err = s.Snapshot(ctx, SnapshotVM{VM: r.VM, Name: "clone-" + volumeops.RandomWord(), Owner: state.OwnerClone}); err == nil {
		defer s.dropUncloned(ctx, snap)
	}
	if err != nil {
		return nil, err
	}
	op, err := s.planClone(ctx, snap, r)
	if err != nil {
		return nil, err
	}
	res, err := s.Assemble(ctx, op)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(s.RenewSeed(ctx, res.Vm), s.flattenAuxiliary(ctx, res.Vm)); err != nil {
		return nil, fmt.Errorf("VM %s has been created, but: %w", r.Name, err)
	}
	return s.Get(ctx, r.Name)
}

// CheckNameFree returns an error unless a new VM can have a name.
func (s VMService) CheckNameFree(ctx context.Context, name string) error {
	if err := state.CheckName("VM", name); err != nil {
		return err
	}
	if _, err := s.Get(ctx, name); status.Of(err) != status.NotFound {
		return cmp.Or(err, status.Errorf(status.Exists, "VM %s already exists: choose another name or remove it first", name))
	}
	return nil
}

// Assemble commits an AssembleVM. It is not interrupted, so that the caller knows the outcome.
func (s VMService) Assemble(ctx context.Context, op *pb.AssembleVM) (*pb.Result, error) {
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	return s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_AssembleVm{AssembleVm: op}})
}

// planClone returns the command that creates a clone of snap.
func (s VMService) planClone(ctx context.Context, snap *pb.VMSnapshot, r CloneVM) (*pb.AssembleVM, error) {
	now, err := s.Get(ctx, r.VM)
	if err = cmp.Or(err, checkComplete(snap, r.Without)); err != nil {
		return nil, err
	}
	vm := proto.CloneOf(snap.Vm)
	vm.Name, vm.Id, vm.Needs = r.Name, 0, cmp.Or(now.Needs, &pb.VMNeeds{})
	if err := r.CheckSecretsStay(r.VM, vm, r.NewTPM); err != nil {
		return nil, err
	}
	MoveToTenant(vm, r.Tenant)
	op := &pb.AssembleVM{Put: &pb.PutVM{Vm: vm, Create: true}}
	names := VolumeNamesFor(snap.Vm, r.Name)
	for _, m := range snap.Volumes {
		if m.Missing || slices.Contains(r.Without, m.Name) {
			delete(names, m.Name)
		} else if err := s.planVolume(ctx, op, snap, m, names[m.Name], r); err != nil {
			return nil, err
		}
	}
	if err := state.RenameVolumes(vm, names); err != nil {
		return nil, err
	}
	op.Updates = AuxiliaryTags(vm)
	s.GiveNewIdentity(vm, r.Hostname)
	if r.NoNICs || len(r.NICs) > 0 {
		s.InheritRules(r.nics, vm.Nics)
		vm.Nics = r.nics
	}
	if r.Tenant != nil || len(r.NICs) > 0 {
		err = s.CheckTenants(ctx, vm, r.Crossing, VMParts{Nics: vm.Nics})
	}
	return op, cmp.Or(err, s.ResolveNetworks(ctx, vm.Nics))
}

// MoveToTenant gives a copy of a VM to a tenant, unless that is nil. In another tenant its disks use
// NBD, because one vhost-user-blk disk would let that tenant's users create more.
func MoveToTenant(vm *pb.VM, tenant *string) {
	if tenant != nil && *tenant != vm.Needs.Tenant {
		vm.Needs.Tenant, vm.Transports = *tenant, nil
	}
}

// planVolume adds to op the volume that takes the place of m.
func (s VMService) planVolume(ctx context.Context, op *pb.AssembleVM, snap *pb.VMSnapshot, m *pb.VMVolume, name string, r CloneVM) error {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(m.VolumeId))
	if err != nil {
		return err
	}
	tenant, role := admin.ValueOr(r.Tenant, v.Tenant), snap.Vm.Roles[m.Name]
	if role == state.RoleTPM && r.NewTPM {
		key, err := s.keyFor(ctx, v, tenant)
		op.Creates = append(op.Creates, &pb.CreateVolume{Name: name, SizeBytes: m.SizeBytes, Tenant: tenant, WrappedBy: key})
		return err
	}
	source, snapshot := &pb.Cut{VolumeId: v.Id, Layer: m.Layer}, snap.Name
	if role == state.RoleCDROM && v.Origin != nil && isUnwritten(v) { // clone the image itself, so that the original can eject its disc
		if image, err := volumeops.Images(s.Session).Find(ctx, volumeops.ByID(v.Origin.VolumeId)); err == nil { // a tenant's user may not see it
			source, snapshot = &pb.Cut{VolumeId: image.Id, Layer: v.Origin.Layer}, volumeops.ImageSnapshot
		}
	}
	op.Sources = append(op.Sources, source)
	op.Clones = append(op.Clones, &pb.CloneVolume{Volume: volumeops.ByID(source.VolumeId), Snapshot: snapshot, Name: name, Tenant: &tenant})
	return nil
}

// keyFor returns the key for a tenant's new volume that must be as well protected as like.
func (s VMService) keyFor(ctx context.Context, like *pb.Volume, tenant string) (string, error) {
	if tenant == like.Tenant || like.WrappedBy == "" {
		return like.WrappedBy, nil
	}
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	for _, t := range rep.GetTenants() {
		if t.Name == tenant && t.WrappedBy != "" {
			return t.WrappedBy, nil
		}
	}
	return vault.Default, err
}

// VolumeNamesFor maps the names of a VM's volumes to those for a copy of it with another name: web
// and web-data become copy and copy-data, and logs becomes copy-logs.
func VolumeNamesFor(vm *pb.VM, copyName string) map[string]string {
	names, taken := map[string]string{}, map[string]bool{}
	for i, was := range state.VolumesOf(vm) {
		name := copyName + "-" + strings.TrimPrefix(was, vm.GetNeeds().GetTenant()+".")
		if rest, ok := strings.CutPrefix(was, vm.Name); ok && (rest == "" || strings.ContainsAny(rest[:1], "-._")) {
			name = copyName + rest
		}
		for n := i; taken[name] || state.CheckName("volume", name) != nil && n == i; n++ {
			name = volumeops.WithSuffix(copyName, fmt.Sprintf("-disk%d", n))
		}
		names[was], taken[name] = name, true
	}
	return names
}

// AuxiliaryTags returns the updates that make the volumes with a role a VM's own.
func AuxiliaryTags(vm *pb.VM) (updates []*pb.UpdateVolume) {
	for _, name := range vm.Disks {
		if vm.Roles[name] != "" {
			updates = append(updates, &pb.UpdateVolume{Volume: name, SetTags: map[string]string{state.AuxiliaryTag: vm.Name}})
		}
	}
	return updates
}

// GiveNewIdentity changes the definition of a copy of a VM, so that both can run at the same time.
func (s VMService) GiveNewIdentity(vm *pb.VM, hostname string) {
	for _, n := range vm.Nics {
		if n.Network == "" && len(n.Addrs) > 0 && n.Addrs[0] != state.NoAddress {
			s.Say("%s gets no IP address, because the original's (%s) is not from a network: specify one with --nic", n.Name, strings.Join(n.Addrs, ", "))
		}
		if len(n.Forwards) > 0 {
			s.Say("%s does not get the original's forwarded ports: specify others with --nic", n.Name)
		}
		if len(n.ExtraMacs)+len(n.OwnGateways)+len(n.OwnDns) > 0 {
			s.Say("%s does not get the original's extra MACs, own gateways or own DNS servers: specify them with `cairn vm nic set`", n.Name)
		}
		n.Forwards = nil
	}
	if state.ForgetAddresses(vm); vm.StaleSeed != nil {
		vm.StaleSeed.Hostname = hostname
	} else if vm.Kernel == "" {
		s.Say("VM %s has no cloud-init seed, so its guest keeps the original's host name and any static address: change them in the guest", vm.Name)
	}
}

// flattenAuxiliary copies a clone's seed, UEFI variables and TPM state, which are small. Otherwise
// the original's could not be deleted with the original.
func (s VMService) flattenAuxiliary(ctx context.Context, vm *pb.VM) error {
	for _, name := range vm.Disks {
		if role := vm.Roles[name]; role == "" || role == state.RoleCDROM {
			continue
		}
		v, err := s.Meta.Volume(ctx, name)
		if err == nil && v.Origin != nil {
			err = volumeops.Volumes(s.Session).FlattenNow(ctx, name)
		}
		if err != nil {
			return fmt.Errorf("volume %s still depends on the original's; run `cairn volume flatten %[1]s`: %w", name, err)
		}
	}
	return nil
}

// dropUncloned deletes the parts of a snapshot that was taken only to be cloned, but have no clone.
// The others go with their clones.
func (s VMService) dropUncloned(ctx context.Context, snap *pb.VMSnapshot) {
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	left, err := s.SnapshotNamed(ctx, snap.Vm.Name, snap.Name)
	if status.Of(err) == status.NotFound {
		return
	}
	clones, cerr := volumeops.Snapshots(s.Session).Clones(ctx)
	err = errors.Join(err, cerr)
	for _, m := range left.GetVolumes() {
		if !m.Missing && cerr == nil && len(clones[volumeops.SnapshotKey{Volume: m.VolumeId, Layer: m.Layer}]) == 0 {
			err = errors.Join(err, volumeops.Snapshots(s.Session).MarkDeleted(ctx, volumeops.ByID(m.VolumeId), snap.Name))
		}
	}
	if err != nil {
		s.Say("warning: snapshots named %s may be left on the volumes of VM %s: %v", snap.Name, snap.Vm.Name, err)
	}
}

// CompareCopy compares the options that clones and restores share.
func (s VMService) CompareCopy(ctx context.Context, d *admin.Differences, vm *pb.VM, hostname string, nics []*pb.NIC, noNICs bool) error {
	if compareNICs(d, vm, nics, noNICs); hostname == "" || state.VolumeWithRole(vm, state.RoleSeed) == "" {
		return nil
	}
	return s.compareSeed(ctx, d, vm, seed.Seed{Hostname: hostname})
}

// eachClonedDisk calls take with the name of each data disk that a clone gets, and that of its parent.
func (s VMService) eachClonedDisk(ctx context.Context, r CloneVM, take func(name, parent string) error) error {
	original, err := s.Get(ctx, r.VM)
	if err != nil {
		return err
	}
	if r.Snapshot != "" {
		snap, err := s.SnapshotNamed(ctx, r.VM, r.Snapshot)
		if err != nil {
			return err
		}
		original = snap.Vm
	}
	names := VolumeNamesFor(original, r.Name)
	for _, parent := range state.VolumesOf(original) {
		if err == nil && original.Roles[parent] == "" && !slices.Contains(r.Without, parent) {
			err = take(names[parent], parent)
		}
	}
	return err
}

func (s VMService) ensureClone(ctx context.Context, r CloneVM) (*pb.VM, error) {
	return s.EnsureVM(ctx, r.Name, func(d *admin.Differences, vm *pb.VM) error {
		d.Given("tenant", vm.GetNeeds().GetTenant(), r.Tenant)
		err := s.eachClonedDisk(ctx, r, func(name, parent string) error {
			compareDisk(d, vm, name, "", "", "")
			disk, err := s.Meta.Volume(ctx, name)
			if err != nil {
				return err
			}
			return volumeops.Volumes(s.Session).CompareOrigin(ctx, d, disk, parent, r.Snapshot)
		})
		return cmp.Or(err, s.CompareCopy(ctx, d, vm, r.Hostname, r.nics, r.NoNICs))
	}, func() (*pb.VM, error) {
		vm, err := s.Clone(ctx, r)
		if err != nil {
			return nil, err
		}
		return vm, s.eachClonedDisk(ctx, r, func(name, parent string) error {
			return volumeops.Volumes(s.Session).RecordOrigin(ctx, name, parent, r.Snapshot)
		})
	})
}
