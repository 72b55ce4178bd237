// This file deletes backups.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckBackupNames refuses anything but VOLUME@ID.
func CheckBackupNames(names []string) error {
	for _, name := range names {
		if v, id := ids.ParseName(name); v == "" || id == "" || checkBackupName(name) != nil {
			return status.Errorf(status.Invalid, "%q is not a valid backup name: write VOLUME@BACKUP", name)
		}
	}
	return nil
}

// RemoveBackups holds the options for deleting backups.
type RemoveBackups struct {
	request.Removes

	BreakLock bool `json:"-"`
	Force     bool `json:"-" query:"force" flag:"force" doc:"also delete backups that a policy keeps, except its newest good one; needs the admin role"`
}

// Remove deletes backups. In a registered repository the next sweep frees their space, and without
// names Remove runs one. In any other, Remove frees the space itself.
func (r RepoRef) Remove(ctx context.Context, names []string, o RemoveBackups) error {
	if err := CheckBackupNames(names); err != nil {
		return err
	}
	if r.IfExists() && len(names) > 0 {
		return r.removeListed(ctx, names, r.hasBackup, func(names []string) error { return r.Remove(ctx, names, o) })
	}
	if r.Repo != nil {
		return WithLock(ctx, r.Repo, "", r.Who, r.Say, o.BreakLock, func(ctx context.Context) error { return r.removeHere(ctx, names) })
	}
	if len(names) == 0 {
		_, err := r.Sweep(ctx, SweepRepository{})
		return err
	}
	e, err := r.expiryOf(ctx, names, o.Force)
	if err != nil {
		return err
	}
	var removed []*backup.Index
	if err := r.Ask(ctx, "expire", e, &removed); err != nil {
		return err
	}
	r.noteDeleted(ctx, names)
	r.Say("%s deleted; the next sweep frees the space, or run `cairn repo sweep %s`", units.Count(len(names), "backup"), r.Name)
	for _, x := range removed {
		if err := Backups(r.Session).dropBaseOf(ctx, x); err != nil {
			return fmt.Errorf("the backups are deleted, but not snapshot %s: %w", ids.SnapshotName(x.Volume, x.Snapshot), err)
		}
	}
	return nil
}

// noteDeleted updates the cluster after backups were deleted. The parts of a VM's backup have its ID.
func (r RepoRef) noteDeleted(ctx context.Context, names []string) {
	r.updateCluster(ctx, surveyRequest{Deleted: true}, func(point string, _ bool) bool {
		_, id := ids.ParseName(point)
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, "@"+id) })
	})
}

// expiryOf returns the request to delete backups. It protects the good recovery points of what policies
// still select, as far as they have the ID of one of the names.
func (r RepoRef) expiryOf(ctx context.Context, names []string, force bool) (expiry, error) {
	e := expiry{Names: names, Force: force}
	rep, err := Policies(r.Session).query(ctx, "", true)
	named := map[string]bool{}
	for _, name := range names {
		_, id := ids.ParseName(name)
		named[id] = true
	}
	for _, p := range rep.GetProtections() {
		for _, point := range p.Record.GetBackups().GetPoints() {
			if p.Selected && p.Record.Repository == r.Name && point.Complete && !point.Bad && named[point.Name] {
				if p.Record.Subject.GetMetadata() {
					point.StoredAs = ""
				}
				name := point.StoredAs + "@" + point.Name
				if e.Kept = append(e.Kept, name); point != policy.NewestGood(p.Record.Backups) {
					e.Older = append(e.Older, name)
				}
			}
		}
	}
	return e, err
}

// pointOf names the recovery point that a backup belongs to: VM@ID, VOLUME@ID, or @ID for the metadata.
// The points of one run of a policy can have the same ID.
func pointOf(x *backup.Index) string {
	if kind, _ := x.Document(); kind == backup.DocumentMeta {
		return "@" + x.ID
	}
	return cmp.Or(x.VM, x.Volume) + "@" + x.ID
}

func (r RepoRef) removeHere(ctx context.Context, names []string) error {
	left := snapshotsLeftBy(ctx, r.Repo, names)
	swept, err := r.Repo.Remove(ctx, names)
	if err != nil {
		return err
	}
	Backups(r.Session).saySwept(swept, r.String())
	for _, snapshot := range left {
		r.Say("snapshot %s is no longer the base of a backup; if it still exists, free the space with `cairn snapshot rm %[1]s`", snapshot)
	}
	return nil
}

// dropBaseOf deletes the snapshot of a deleted backup, if it was kept only as a base.
func (s BackupService) dropBaseOf(ctx context.Context, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(x.VolumeID))
	if status.Of(err) == status.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	if l := volumeops.SnapshotOf(v, x); l != nil && isBase(l) && v.DeletedUnixNs == 0 {
		return s.deleteBackupSnapshot(ctx, v.Name, l.Name)
	}
	return nil
}

// expiry is the argument of expireBackups.
type expiry struct {
	Names []string `json:"names"`
	Kept  []string `json:"kept"`            // recovery points, named as by pointOf
	Older []string `json:"older,omitempty"` // those of them that a newer good one follows
	Force bool     `json:"force,omitempty"`
}

// check refuses to delete a backup that a policy keeps. limited is as in repoCall.
func (e expiry) check(x *backup.Index, limited bool) error {
	advice := "an administrator can delete it with --force"
	switch {
	case !slices.Contains(e.Kept, pointOf(x)):
		return nil
	case !slices.Contains(e.Older, pointOf(x)):
		advice = "the newest good one stays for as long as the policy selects its volume or VM"
	case e.Force && !limited:
		return nil
	}
	return status.Errorf(status.Held, "nothing was deleted: backup %s is a recovery point of policy %s; %s", x.Name(), x.Policy, advice)
}

// checkNotLastGood asks the repository, because the cluster may not yet know that the newer points are damaged.
// For a VM, its manifest decides.
func (e expiry) checkNotLastGood(x *backup.Index, l backup.Listing) error {
	stays := func(y *backup.Index) bool {
		return backup.ByAge(y, x) > 0 && y.Damage == "" && !slices.Contains(e.Names, y.Name())
	}
	withManifest := x.VM != "" && len(x.Parts) == 0 && slices.Contains(e.Names, ids.SnapshotName(manifestName(x.VM), x.ID))
	if !slices.Contains(e.Kept, pointOf(x)) || x.Damage != "" || withManifest || slices.ContainsFunc(slices.Concat(l.Complete, l.Documents), stays) {
		return nil
	}
	return status.Errorf(status.Held, "nothing was deleted: no good backup would be left after %s; run `cairn protect run %s` first", x.Name(), x.Policy)
}

// expireBackups removes the indexes of backups, and returns what identifies their snapshots. It
// removes none unless all exist.
func expireBackups(ctx context.Context, c *repoCall) (any, error) {
	var e expiry
	if err := c.Arguments(&e); err != nil {
		return nil, err
	}
	names := slices.Compact(slices.Sorted(slices.Values(e.Names)))
	if err := cmp.Or(CheckBackupNames(names), c.checkMayTouch(names...)); err != nil {
		return nil, err
	}
	var found []*backup.Index
	unordered := false
	var last error // reported only if nothing else is wrong
	for _, name := range names {
		volume, id := ids.ParseName(name)
		l, err := c.list(ctx, volume)
		if err != nil {
			return nil, err
		}
		x := withID(slices.Concat(l.Complete, l.Documents, l.Running), id)
		switch {
		case x != nil:
			if err := e.check(x, c.limited); err != nil {
				return nil, err
			}
			last, unordered = cmp.Or(last, e.checkNotLastGood(x, l)), unordered || x.Order == 0
			found = append(found, &backup.Index{Volume: x.Volume, VolumeID: x.VolumeID, Snapshot: x.Snapshot, CutUnixNs: x.CutUnixNs})
		case !slices.ContainsFunc(l.Damaged, func(d backup.Damaged) bool { return d.ID == id }):
			return nil, fmt.Errorf("nothing was deleted: %w", errNoBackup(c.name, name))
		}
	}
	if last != nil {
		return nil, last
	}
	for i, name := range names {
		if err := c.repo.Expire(ctx, name); err != nil && status.Of(err) != status.NotFound {
			return nil, fmt.Errorf("%d of %s deleted, but not %s: %w", i, units.Count(len(names), "backup"), name, err)
		}
	}
	if unordered {
		if has, err := c.repo.HasInventory(ctx); err == nil && !has { // otherwise the sweep says so
			c.Say("warning: sweeps keep the data of backups from before the upgrade to 1.3: if the repository is complete and no earlier release writes to it, "+
				"free it with `cairn repo sweep %s --abandon`", c.name)
		}
	}
	return found, nil
}

// removeListed removes those of the named backups that listed finds. A repository that cannot be read is an error.
func (r RepoRef) removeListed(ctx context.Context, names []string, listed func(context.Context, string) (bool, error), remove func(names []string) error) error {
	var present []string
	for _, name := range names {
		switch is, err := listed(ctx, name); {
		case err != nil:
			return err
		case is:
			present = append(present, name)
		default:
			r.Say("backup %s does not exist", name)
		}
	}
	if len(present) == 0 {
		r.NoteUnchanged()
		return nil
	}
	return remove(present)
}

func (r RepoRef) hasBackup(ctx context.Context, name string) (bool, error) {
	volume, id := ids.ParseName(name)
	if kind, _ := (&backup.Index{Volume: volume}).Document(); kind != "" { // Backups does not list it, so the removal decides
		return true, nil
	}
	all, err := r.Backups(ctx, volume)
	return slices.ContainsFunc(all, func(b Backup) bool { return b.ID == id }), err
}
