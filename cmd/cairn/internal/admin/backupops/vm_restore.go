// This file creates a VM from a backup.

package backupops

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// RestoreVM describes the restore of a VM. Of RestoreBackup, Backup is VM@ID, or VM for its newest
// backup; Name is the new VM's, by default the original's; and the rest applies to every volume.
type RestoreVM struct {
	RestoreBackup
	Hostname     string    `json:"hostname,omitempty"`
	NICs         []*pb.NIC `json:"nics,omitempty"` // replace the original's
	NoNICs       bool      `json:"noNics,omitempty"`
	NewAddresses bool      `json:"newAddresses,omitempty"` // even if the original's are free
	Without      []string  `json:"without,omitempty"`      // volumes to leave out
	vmops.Crossing

	trusted   bool   // see RestoreNewVM.TrustDefinition
	writtenBy string // the tenant that may have written the definition
}

// vmRestoreArguments are the arguments of a task of the kind "vm-restore".
type vmRestoreArguments struct {
	RestoreVM
	AsOf time.Time `json:"asOf,omitzero"`
}

// RestoreVM creates a stopped VM from a backup: in a task if the repository is registered, and
// otherwise in this process.
func (r RepoRef) RestoreVM(ctx context.Context, asked RestoreNewVM) (*pb.VM, error) {
	req, err := asked.vmArguments()
	if err != nil {
		return nil, err
	}
	if r.IfNotExists() {
		return r.ensureRestoredVM(ctx, req, func() (*pb.VM, error) { return r.RestoreVM(ctx, asked) })
	}
	s := vmops.VMs(r.Session)
	m, original, err := r.chooseManifest(ctx, &req)
	if err == nil {
		err = asked.CheckSecretsStay(original.Name, original, false)
	}
	if err != nil {
		return nil, err
	}
	if r.Repo != nil {
		if _, err := admin.Tasks(s.Session).Here(notRegistered); err != nil {
			return nil, err
		}
		req.lost = new(losses)
		vm, err := VMBackups(s.Session).Restore(ctx, r.Repo, req)
		return vm, cmp.Or(err, req.lost.report(s.Say, "VM "+req.Name))
	}
	scope := &pb.TaskScope{Creates: true, Repository: r.Name}
	var explain func(error) error
	for _, d := range m.Disks {
		was := backup.VolumeSettings{Tenant: d.Tenant, Key: d.Key}
		v, err := Backups(s.Session).restoredVolume(ctx, req.RestoreBackup, was)
		if err != nil {
			return nil, err
		}
		if v.WrappedBy != "" && !slices.Contains(scope.Keys, v.WrappedBy) && !slices.Contains(req.Without, d.Name) {
			scope.Keys, explain = append(scope.Keys, v.WrappedBy), func(err error) error { return req.explain(err, was, v) }
		}
	}
	t, err := admin.Tasks(s.Session).Start(ctx, admin.TaskSpec{Kind: "vm-restore", Arguments: vmRestoreArguments{req, r.AsOf},
		Summary: fmt.Sprintf("restore VM %s from %s to %s", req.Backup, r.Name, req.Name), Scope: scope, Join: true,
		Check: func() error { return VMBackups(s.Session).checkRestore(ctx, r.Name, req, m, original) }})
	if err != nil && explain != nil {
		return nil, explain(err)
	}
	if err == nil {
		err = Backups(s.Session).followRestore(ctx, t, "VM "+req.Name)
	}
	if r.chooseAgain(ctx, asked.Backup, manifestName(req.Backup), err) {
		return r.RestoreVM(ctx, asked)
	}
	if err != nil {
		return nil, err
	}
	return s.Get(ctx, req.Name)
}

// chooseManifest finds the backup to restore, and completes the names in req.
func (r RepoRef) chooseManifest(ctx context.Context, req *RestoreVM) (m vmManifest, original *pb.VM, err error) {
	vm, _, err := parseVMBackupName(req.Backup)
	if err != nil {
		return m, nil, err
	}
	req.Name = cmp.Or(req.Name, vm)
	if err := cmp.Or(state.CheckName("VM", req.Name), req.check()); err != nil {
		return m, nil, err
	}
	own, err := Backups(r.Session).clusterUUID(ctx)
	if err != nil {
		return m, nil, err
	}
	var content []byte
	if err := r.Ask(ctx, "vm-manifest", backupQuery{Name: req.Backup, Cluster: &own}, &content); err != nil {
		return m, nil, err
	}
	m, original, err = parseManifest(req.Backup, content)
	newest := !ids.IsSnapshot(req.Backup)
	if req.Backup = ids.SnapshotName(vm, m.ID); err == nil && newest {
		err = r.checkNewestExists(ctx, manifestName(req.Backup), req.Backup)
		for _, d := range m.Disks {
			if volume, _ := ids.ParseName(d.Backup); err == nil && !d.leftOut() {
				err = r.checkBaseExists(ctx, volume, req.Backup)
			}
		}
	}
	return m, original, err
}

func runVMRestore(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args vmRestoreArguments
	if err := cmp.Or(run.Arguments(&args), run.Cursor(&args.From)); err != nil {
		return nil, err
	}
	args.saveIn(ctx, run)
	repo, err := Repositories(run.Session).OpenAsOf(ctx, run.Task().Scope.GetRepository(), args.AsOf)
	if err != nil {
		return nil, err
	}
	if _, err := VMBackups(run.Session).Restore(ctx, repo, args.RestoreVM); err != nil {
		return nil, err
	}
	if id, err := Backups(run.Session).taskID(ctx); err == nil {
		_ = repo.Unpin(ctx, id) // otherwise a sweep removes the pins
	}
	return restored{VM: args.Name, Backup: args.Backup, Lost: args.lost.bounded(lostInResult)}, nil
}

// vmRestore is a restore of a VM that has been checked.
type vmRestore struct {
	RestoreVM
	original *pb.VM
	disks    []manifestDisk    // those to restore
	indexes  []*backup.Index   // of the manifest, and then of those disks that have one
	names    map[string]string // of the new volumes, by their names in original
	mark     string            // the value of RestoringTag
}

// Restore creates a stopped VM from the backup VM@ID, or resumes an interrupted restore. It checks
// what it can before it copies data. The VM appears when all its volumes are complete. In a worker,
// the task owns the VM and its volumes.
//
// The VM keeps the original's addresses and cloud-init identity, unless the original still has them.
func (s VMBackupService) Restore(ctx context.Context, repo *backup.Repo, r RestoreVM) (*pb.VM, error) {
	if vm, err := vmops.VMs(s.Session).Get(ctx, r.Name); err == nil && s.TaskRun != nil && vm.Owner == s.TaskRun.Owner() { // an earlier attempt has created it
		return vm, vmops.VMs(s.Session).RenewSeed(ctx, vm)
	}
	if err := s.checkRestoredName(ctx, r.Name); err != nil {
		return nil, err
	}
	chosen := r.Tenant != nil
	if err := s.distrustTenant(ctx, repo, &r); err != nil {
		return nil, err
	}
	p, err := s.readRestore(ctx, repo, r)
	if err != nil {
		return nil, Repositories(s.Session).outsideCause(err)
	}
	if err := s.checkOwners(ctx, p, chosen); err != nil {
		return nil, err
	}
	todo, err := s.disksToRestore(ctx, p)
	if err != nil {
		return nil, err
	}
	vm, err := s.restoredDefinition(ctx, p)
	if err != nil {
		return nil, err
	}
	for i := range s.InParts(len(todo), func(i int) int64 { return Backups(s.Session).bytesToRestore(ctx, repo, todo[i].Backup) }) {
		d, one := todo[i], r.RestoreBackup
		one.Backup, one.Name, one.Tags = d.Backup, p.names[d.Name], map[string]string{volumeops.RestoringTag: p.mark}
		if err = Backups(s.Session).restoreDisk(ctx, repo, one, d); err != nil {
			break
		}
	}
	if err == nil {
		vm, err = s.assembleRestored(ctx, p, vm)
	}
	if err != nil {
		return nil, s.explainRemainingVolumes(ctx, p, err)
	}
	return vm, vmops.VMs(s.Session).RenewSeed(ctx, vm)
}

// readRestore reads the manifest, and finds the backups that it names. In a task, this pins them.
func (s VMBackupService) readRestore(ctx context.Context, repo *backup.Repo, r RestoreVM) (*vmRestore, error) {
	if _, _, err := parseVMBackupName(r.Backup); err != nil {
		return nil, err
	}
	x, err := Backups(s.Session).findToRestore(ctx, repo, manifestName(r.Backup))
	if err != nil {
		return nil, err
	}
	content, err := repo.ReadDocument(ctx, x)
	if err != nil {
		return nil, err
	}
	m, original, err := parseManifest(r.Backup, content)
	if err != nil {
		return nil, err
	}
	p, err := planRestore(r, m, original)
	if err != nil {
		return nil, err
	}
	p.indexes = []*backup.Index{x}
	for _, d := range p.disks {
		if d.leftOut() {
			continue
		}
		part, err := Backups(s.Session).findToRestore(ctx, repo, d.Backup)
		if status.Of(err) == status.NotFound && backup.Outside(err) == "" {
			return nil, status.Errorf(status.NotFound, "backup %s is incomplete, because %s was deleted: restore another backup, or add --without %s", r.Backup, d.Backup, d.Name)
		} else if err != nil {
			return nil, err
		}
		p.indexes = append(p.indexes, part)
	}
	same := r.RestoreBackup
	same.Rate = 0 // a restore may resume at another rate
	settings, err := json.Marshal(same)
	p.mark = fmt.Sprintf("%.8x", sha256.Sum256(append(settings, x.Name()...)))
	return p, err
}

// planRestore chooses the volumes to restore, and their names.
func planRestore(r RestoreVM, m vmManifest, original *pb.VM) (*vmRestore, error) {
	p := &vmRestore{RestoreVM: r, original: original, names: map[string]string{}}
	names, all := vmops.VolumeNamesFor(original, r.Name), []*pb.VMVolume{}
	for _, d := range m.Disks {
		if all = append(all, &pb.VMVolume{Name: d.Name}); slices.Contains(r.Without, d.Name) {
			continue
		}
		if p.disks, p.names[d.Name] = append(p.disks, d), names[d.Name]; r.Name == original.Name && state.CheckName("volume", d.Name) == nil {
			p.names[d.Name] = d.Name
		}
	}
	return p, state.CheckWithout(all, r.Without)
}

// disksToRestore returns the volumes that an interrupted restore has not completed. It refuses if
// another volume has one of their names.
func (s VMBackupService) disksToRestore(ctx context.Context, p *vmRestore) (todo []manifestDisk, err error) {
	for _, d := range p.disks {
		v, err := s.Meta.Volume(ctx, p.names[d.Name])
		switch mark, marked := v.GetTags()[volumeops.RestoringTag]; {
		case status.Of(err) == status.NotFound, s.TaskRun != nil && v.GetOwner() == s.TaskRun.Owner(): // a task finds its own volumes again
			todo = append(todo, d)
		case err != nil:
			return nil, err
		case v.Owner != "":
			return nil, volumeops.ErrOwned(v.Name, v)
		case marked && mark == p.mark && s.TaskRun == nil:
			s.Say("volume %s is already restored", v.Name)
		case marked:
			return nil, status.Errorf(status.Exists, "volume %s is from an interrupted restore of another backup, or with other flags: repeat that command; %s", v.Name, volumeops.DiscardHint(v.Name))
		default:
			return nil, status.Errorf(status.Exists, "volume %s already exists: rename or remove it, or restore the VM under another name", v.Name)
		}
	}
	return todo, nil
}

// explainRemainingVolumes adds to the error of a command's restore which volumes it leaves.
func (s VMBackupService) explainRemainingVolumes(ctx context.Context, p *vmRestore, cause error) error {
	if s.TaskRun != nil {
		return cause
	}
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	var kept []string
	for _, d := range p.disks {
		if v, err := s.Meta.Volume(ctx, p.names[d.Name]); err == nil && v.Tags[volumeops.RestoringTag] == p.mark {
			kept = append(kept, v.Name)
		}
	}
	if len(kept) == 0 {
		return cause
	}
	return fmt.Errorf("%w; the VM was not created, but these volumes are complete: %v; run the same command to resume, or remove them with `cairn volume rm`", cause, kept)
}

// assembleRestored creates the VM from its complete volumes.
func (s VMBackupService) assembleRestored(ctx context.Context, p *vmRestore, vm *pb.VM) (*pb.VM, error) {
	op := &pb.AssembleVM{Updates: vmops.AuxiliaryTags(vm), Put: &pb.PutVM{Vm: vm, Create: true}}
	for _, name := range state.VolumesOf(vm) {
		op.Updates = append(op.Updates, &pb.UpdateVolume{Volume: name, RemoveTags: []string{volumeops.RestoringTag}})
	}
	res, err := vmops.VMs(s.Session).Assemble(ctx, op)
	keeps := len(p.NICs) == 0 && slices.ContainsFunc(vm.Nics, func(n *pb.NIC) bool { return n.Mac != "" })
	// Another VM may have taken an address meanwhile, and a tenant's users cannot choose addresses.
	if k := status.Of(err); keeps && (k == status.Exists || k == status.Permission) {
		s.Say("VM %s gets new addresses: %s", vm.Name, status.Plain(err))
		vmops.VMs(s.Session).GiveNewIdentity(vm, p.hostname())
		res, err = vmops.VMs(s.Session).Assemble(ctx, op)
	}
	return res.GetVm(), err
}

// hostname returns the host name for a new cloud-init identity, or "" to keep the original's.
func (p *vmRestore) hostname() string {
	if p.Name == p.original.Name {
		return p.Hostname
	}
	return cmp.Or(p.Hostname, seed.HostnameOf(p.Name))
}

// restoredDefinition returns the definition of the new VM. It refuses if the cluster lacks something
// that the VM needs, and says what to do.
func (s VMBackupService) restoredDefinition(ctx context.Context, p *vmRestore) (*pb.VM, error) {
	if name := p.hostname(); name != "" {
		if err := (seed.Seed{Hostname: name}).Possible(); err != nil {
			return nil, err
		}
	}
	vm := proto.CloneOf(p.original)
	vm.Name, vm.Id, vm.Host, vm.Desired, vm.Needs = p.Name, 0, "", "stopped", cmp.Or(vm.Needs, &pb.VMNeeds{})
	if err := p.checkAsTenant(vm); err != nil {
		return nil, err
	}
	if p.writtenBy != "" && state.UsesVhostUser(vm) { // the tenant may have edited the definition
		vm.Transports = nil
		s.Say("the disks of VM %s use NBD, because the backup is in a tenant's repository; `cairn vm disk set` changes that", vm.Name)
	}
	vmops.MoveToTenant(vm, p.Tenant)
	if err := cmp.Or(state.RenameVolumes(vm, p.names), s.checkTenantsExist(ctx, p)); err != nil {
		return nil, err
	}
	renew := p.NewAddresses || len(p.NICs) > 0 || p.writtenBy != "" && len(vm.Nics) > 0 && !p.NoNICs
	if p.NoNICs || len(p.NICs) > 0 {
		vmops.VMs(s.Session).InheritRules(p.NICs, vm.Nics)
		vm.Nics = nil
	} else if err := s.restoreNICs(ctx, p, vm, &renew); err != nil {
		return nil, err
	}
	switch {
	case renew:
		vmops.VMs(s.Session).GiveNewIdentity(vm, p.hostname())
	case p.Hostname != "" && state.VolumeWithRole(vm, state.RoleSeed) != "":
		vm.StaleSeed = &pb.SeedChange{Hostname: p.Hostname}
	}
	if len(p.NICs) > 0 {
		vm.Nics = p.NICs
	}
	if err := vmops.VMs(s.Session).ResolveNetworks(ctx, vm.Nics); err != nil {
		return nil, err
	}
	if p.Tenant != nil || len(p.NICs) > 0 {
		if err := vmops.VMs(s.Session).CheckTenants(ctx, vm, p.Crossing, vmops.VMParts{Nics: vm.Nics}); err != nil {
			return nil, err
		}
	}
	return vm, s.warnOfHostNeeds(ctx, vm)
}

func (r RepoRef) ensureRestoredVM(ctx context.Context, req RestoreVM, restore func() (*pb.VM, error)) (*pb.VM, error) {
	if req.Salvage {
		return nil, errSalvageAgain
	}
	m, original, err := r.chooseManifest(ctx, &req)
	if err != nil {
		return nil, err
	}
	return vmops.VMs(r.Session).EnsureVM(ctx, req.Name, func(d *admin.Differences, vm *pb.VM) error {
		disk, err := r.Meta.Volume(ctx, vm.Volume)
		if err := cmp.Or(err, VMBackups(r.Session).checkRestoredDisks(ctx, vm, original, m, req.Without)); err != nil {
			return err
		}
		d.Fields("", vm, &pb.VM{Cpus: original.Cpus, MemoryBytes: original.MemoryBytes, Firmware: original.Firmware})
		compareRestored(d, disk, req.RestoreBackup, 0)
		return vmops.VMs(r.Session).CompareCopy(ctx, d, vm, req.Hostname, req.NICs, req.NoNICs)
	}, restore)
}
