// This file defines the manifest of a VM's backup, and lists and removes such backups.

package backupops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A VM's backup consists of a backup of each of its volumes and a manifest, all with one ID. The
// manifest is a document of the kind backup.DocumentVM. It is written last and removed first, so the
// backup exists exactly while the manifest does.

// manifestVersion rises when a reader that ignores the new fields would restore a wrong VM. Version 2
// has disks without a backup, and is written only for those.
const manifestVersion = 2

// vmManifest is the content of a manifest, in JSON.
type vmManifest struct {
	Version    int             `json:"version"`
	ID         string          `json:"id"`
	Definition json.RawMessage `json:"definition"` // a pb.VM, in the JSON form of protocol buffers
	Frozen     bool            `json:"frozen"`     // the guest agent had frozen the file systems
	Disks      []manifestDisk  `json:"disks"`
}

type manifestDisk struct {
	Name   string `json:"name"`   // in the definition
	Backup string `json:"backup"` // VOLUME@ID; "" if the disk was left out
	Tenant string `json:"tenant,omitempty"`
	Key    string `json:"encryptedWith,omitempty"`

	Empty *emptyDisk `json:"empty,omitempty"` // what replaces a disk that was left out
}

func (d manifestDisk) leftOut() bool { return d.Empty != nil }

// manifestName returns the name in a repository of VM@ID, or of VM.
func manifestName(name string) string { return backup.DocumentName(backup.DocumentVM, name) }

// parseManifest returns a manifest and its definition. name is for messages.
func parseManifest(name string, content []byte) (m vmManifest, vm *pb.VM, err error) {
	if err = json.Unmarshal(content, &m); m.Version > manifestVersion {
		return m, nil, status.Errorf(status.Unsupported, "backup %s has a manifest of version %d, and this cairn reads version %d: upgrade it", name, m.Version, manifestVersion)
	}
	vm = &pb.VM{}
	if err == nil {
		err = protojson.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(m.Definition, vm)
	}
	for _, d := range m.Disks {
		valid := slices.Contains(state.VolumesOf(vm), d.Name) && CheckBackupNames([]string{d.Backup}) == nil
		if d.leftOut() {
			valid = state.IsDataDisk(vm, d.Name) && d.Backup == ""
		}
		if err == nil && !valid {
			err = fmt.Errorf("it lists %.64q as the backup of %.64q", d.Backup, d.Name)
		}
	}
	if err != nil || m.Version < 1 || len(m.Disks) == 0 {
		return m, nil, status.Errorf(status.Corrupt, "the manifest of backup %s is not valid (%v): restore its volumes one by one with `cairn backup restore`", name, err)
	}
	return m, vm, nil
}

// parseVMBackupName parses VM or VM@ID.
func parseVMBackupName(name string) (vm, id string, err error) {
	vm, id = ids.ParseName(name)
	if state.CheckName("VM", vm) != nil || vm != name && state.CheckName("backup", id) != nil {
		return "", "", status.Errorf(status.Invalid, "%q is not a valid name of a VM's backup: write VM or VM@BACKUP", name)
	}
	return vm, id, nil
}

func errNoVMBackup(repo, name string) error {
	return status.Errorf(status.NotFound, "%s has no backup of VM %s: list them with `cairn vm backup ls %s`", repo, name, ids.ShellWord(repo))
}

// readManifest is the repoOperation that returns the content of the manifest that its query selects.
func readManifest(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	name := q.Name
	q.Name = manifestName(name)
	x, err := c.find(ctx, q)
	if status.Of(err) == status.NotFound {
		err = errNoVMBackup(c.name, name)
	}
	if err != nil {
		return nil, err
	}
	return c.repo.ReadDocument(ctx, x)
}

// VMBackup is the JSON form of a backup of a VM.
type VMBackup struct {
	_ struct{} `doc:"a backup of a VM"`

	VM        string   `json:"vm" doc:"name of the VM"`
	ID        string   `json:"id" doc:"ID among the backups of its VM"`
	Created   string   `json:"created,omitempty" doc:"time of its snapshot"`
	Complete  bool     `json:"complete" doc:"whether it has its manifest and the backups of all its volumes"` // it has its manifest and all its volumes' backups, and no damage
	State     string   `json:"state" doc:"only a complete one can be restored in full" enum:"complete,damaged,incomplete"`
	Manifest  bool     `json:"manifest" doc:"false while it is running, or if it was cut short"`
	Damaged   string   `json:"damaged,omitempty" doc:"why it cannot be restored"`
	Volumes   []string `json:"volumes" doc:"the backups of its volumes, as VOLUME@ID"`
	Missing   []string `json:"missing,omitempty" doc:"backups that it names and that are deleted or damaged"`
	SizeBytes uint64   `json:"sizeBytes" doc:"size in bytes"`
	Written   uint64   `json:"writtenBytes" doc:"bytes that were not in the repository already"`
	Policy    string   `json:"policy,omitempty" doc:"the policy that made it"`
	ClusterID string   `json:"clusterId,omitempty" doc:"random ID of the cluster, from state version 7 on"`

	first *backup.Index // its manifest, or else one of its parts
}

// Name returns VM@ID.
func (b VMBackup) Name() string { return ids.SnapshotName(b.VM, b.ID) }

// vmBackupsOf groups the entries of a listing into the backups of VMs, oldest first.
func vmBackupsOf(l backup.Listing) []VMBackup {
	groups, complete := map[string]*VMBackup{}, map[string]bool{}
	of := func(vm string, x *backup.Index) *VMBackup {
		key := ids.SnapshotName(vm, x.ID)
		if groups[key] == nil {
			groups[key] = &VMBackup{VM: vm, ID: x.ID, Created: units.Time(x.CutUnixNs), Volumes: []string{}, Policy: x.Policy, ClusterID: x.ClusterUUID, first: x}
		}
		return groups[key]
	}
	for i, x := range slices.Concat(l.Complete, l.Running) {
		if x.VM == "" {
			continue
		}
		complete[x.Name()] = complete[x.Name()] || i < len(l.Complete)
		if b := of(x.VM, x); x.Volume != manifestName(x.VM) && !slices.Contains(b.Volumes, x.Name()) {
			b.Volumes, b.SizeBytes, b.Written = append(b.Volumes, x.Name()), b.SizeBytes+x.SizeBytes, b.Written+x.Written
			b.Damaged = cmp.Or(b.Damaged, x.Damage)
		}
	}
	for _, x := range l.Documents {
		if kind, vm := x.Document(); kind == backup.DocumentVM {
			b := of(vm, x)
			b.first = x
			b.Missing = slices.DeleteFunc(slices.Clone(x.Parts), func(part string) bool { return complete[part] })
			b.Damaged = cmp.Or(b.Damaged, x.Damage)
			b.Manifest, b.Complete = true, len(b.Missing) == 0 && b.Damaged == ""
		}
	}
	for _, d := range l.Damaged {
		x := &backup.Index{Volume: d.Volume, ID: d.ID}
		if kind, vm := x.Document(); kind == backup.DocumentVM {
			of(vm, x).Damaged = d.Err.Error()
		}
	}
	out := []VMBackup{}
	for _, key := range slices.Sorted(maps.Keys(groups)) {
		slices.Sort(groups[key].Volumes)
		groups[key].State = backupState(groups[key].Complete, groups[key].Damaged)
		out = append(out, *groups[key])
	}
	slices.SortStableFunc(out, func(a, b VMBackup) int { return backup.ByAge(a.first, b.first) })
	return out
}

// findVMBackups returns the backups that name selects: VM@ID, VM, or all if it is "". list lists the
// backups of a volume or document, or all if its argument is "". Only the volumes that the VM's
// manifests name are listed, unless there is no such manifest.
func findVMBackups(ctx context.Context, name string, list func(context.Context, string) (backup.Listing, error)) ([]VMBackup, error) {
	vm, id := ids.ParseName(name)
	var l backup.Listing
	var err error
	if vm != "" {
		l, err = list(ctx, manifestName(vm))
	}
	volumes := map[string]bool{}
	for _, x := range l.Documents {
		for _, part := range x.Parts {
			if volume, of := ids.ParseName(part); (id == "" || of == id) && checkBackupName(part) == nil {
				volumes[volume] = true
			}
		}
	}
	if len(volumes) == 0 && err == nil {
		l, err = list(ctx, "")
	}
	if err != nil {
		return nil, err
	}
	for volume := range volumes {
		more, err := list(ctx, volume)
		if err != nil {
			return nil, err
		}
		l.Complete, l.Running = append(l.Complete, more.Complete...), append(l.Running, more.Running...)
	}
	return slices.DeleteFunc(vmBackupsOf(l), func(b VMBackup) bool { return vm != "" && b.VM != vm || id != "" && b.ID != id }), nil
}

func listVMBackups(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	return findVMBackups(ctx, q.Name, c.list)
}

// VMBackups lists the backups of a VM, or of all VMs if name is "", oldest first.
func (r RepoRef) VMBackups(ctx context.Context, name string) (all []VMBackup, err error) {
	if _, _, err := parseVMBackupName(name); err != nil && name != "" {
		return nil, err
	}
	err = r.Ask(ctx, "vm-list", backupQuery{Name: name}, &all)
	for i, b := range all { // a host of release 1.2.0 sends none
		all[i].State = backupState(b.Complete, b.Damaged)
	}
	return all, err
}

// RemoveVMBackups deletes backups of VMs, each given as VM@ID, with the backups of their volumes. If
// it is interrupted, what is left is listed as incomplete and can be removed in the same way.
func (r RepoRef) RemoveVMBackups(ctx context.Context, names []string, o RemoveBackups) (err error) {
	if r.IfExists() {
		return r.removeListed(ctx, names, r.hasVMBackup, func(names []string) error { return r.RemoveVMBackups(ctx, names, o) })
	}
	var parts []string
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	for _, name := range names {
		if _, id, err := parseVMBackupName(name); err != nil || id == "" {
			return status.Errorf(status.Invalid, "%q is not a valid name of a VM's backup: write VM@BACKUP", name)
		}
		found, err := r.VMBackups(ctx, name)
		if err != nil || len(found) == 0 {
			return cmp.Or(err, errNoVMBackup(r.String(), name))
		}
		parts = append(parts, found[0].Volumes...)
	}
	var e expiry
	if r.Repo == nil {
		if e, err = r.expiryOf(ctx, names, o.Force); err != nil {
			return err
		}
	}
	for _, name := range names {
		e.Names = []string{manifestName(name)}
		if err := r.Ask(ctx, "expire", e, new([]*backup.Index)); err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	if len(parts) == 0 {
		r.noteDeleted(ctx, names)
		return nil
	}
	return r.Remove(ctx, parts, o)
}

// Expire deletes the indexes of a VM's backup, whether or not it is complete, and leaves the data
// to the next sweep. It succeeds if there is no such backup.
func (s VMBackupService) Expire(ctx context.Context, repo *backup.Repo, vm, id string) error {
	name := ids.SnapshotName(vm, id)
	found, err := findVMBackups(ctx, name, repo.List)
	if err != nil || len(found) == 0 {
		return err
	}
	c := newCatalog(repo, nil)
	unreadable := slices.DeleteFunc(found[0].Missing, func(part string) bool { // these go first, because only the manifest names them
		_, of := ids.ParseName(part)
		return of != id || checkBackupName(part) != nil || isMetadata(part) || !c.unreadable(ctx, part)
	})
	if c.err != nil {
		return c.err
	}
	for _, index := range slices.Concat(unreadable, []string{manifestName(name)}, found[0].Volumes) {
		if err := repo.Expire(ctx, index); err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	return nil
}

func (r RepoRef) hasVMBackup(ctx context.Context, name string) (bool, error) {
	found, err := r.VMBackups(ctx, name)
	return len(found) > 0 || !ids.IsSnapshot(name), err // the removal refuses a name without an ID
}
