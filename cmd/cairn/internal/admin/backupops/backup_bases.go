// This file maintains the snapshots that are the bases of incremental backups.

package backupops

import (
	"context"
	"crypto/sha256"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// BaseOwner returns the owner of the snapshots that are the bases of backups in a repository. It
// names the repository's location, and its id if it has one.
func BaseOwner(repo *backup.Repo) string { return ownerAt(repo.String(), repo.Identity().ID) }

func ownerAt(location, id string) string {
	if id != "" {
		return fmt.Sprintf("%s.%.16s", locationOwner(location), id)
	}
	return locationOwner(location)
}

// locationOwner returns the beginning of BaseOwner for any repository at a location.
func locationOwner(location string) string {
	if !strings.HasPrefix(location, "s3://") {
		if abs, err := filepath.Abs(location); err == nil { // without a working directory, the path stays relative
			location = abs
		}
	}
	return fmt.Sprintf("%s:%.6x", state.OwnerBackup, sha256.Sum256([]byte(location)))
}

// KeepAsBase makes the snapshot of the complete backup x the base of the volume's next backup to
// the repository, and deletes the bases that it replaces. It is idempotent.
func (s BackupService) KeepAsBase(ctx context.Context, repo *backup.Repo, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(x.VolumeID))
	if err != nil {
		return err
	}
	o, err := s.backupSourceOf(ctx, repo, v, x.ID)
	if err != nil {
		return Repositories(s.Session).outsideCause(err)
	}
	return s.replaceBases(ctx, repo, o, x)
}

// replaceBases is KeepAsBase for a caller that has listed the volume's backups.
func (s BackupService) replaceBases(ctx context.Context, repo *backup.Repo, o backupSource, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, volumeops.ByID(o.v.Id))
	if err != nil {
		return err
	}
	own, owner := volumeops.SnapshotOf(v, x), BaseOwner(repo)
	if own == nil { // a later backup has replaced it
		return nil
	}
	if own.Owner != owner {
		if err := volumeops.Snapshots(s.Session).SetOwner(ctx, volumeops.ByID(v.Id), own.Name, owner); err != nil {
			return err
		}
	}
	o.v = v
	if err := o.dropSuperseded(ctx, repo, x); err != nil {
		return Repositories(s.Session).outsideCause(err)
	}
	for _, l := range v.Layers {
		if l.Id < own.Id && isBase(l) && o.obsolete(l, owner, x) {
			if err := s.deleteBackupSnapshot(ctx, v.Name, l.Name); err != nil {
				return fmt.Errorf("the backup is complete, but the snapshot of an older backup could not be deleted: %w", err)
			}
		}
	}
	return nil
}

// isBase reports whether a layer is a snapshot that exists only for backups by hand.
func isBase(l *pb.Layer) bool {
	return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && state.OwnerKind(state.OwnerOf(l)) == state.OwnerBackup
}

// obsolete reports whether the base l has lost its purpose, now that the later backup x is in the
// repository whose bases have the given owner.
func (o backupSource) obsolete(l *pb.Layer, owner string, x *backup.Index) bool {
	of := func(x *backup.Index) bool { return volumeops.SnapshotOf(o.v, x) == l }
	switch {
	case slices.ContainsFunc(o.Complete, of):
		return true
	case slices.ContainsFunc(o.Running, of), slices.ContainsFunc(o.others, of):
		return false
	case slices.ContainsFunc(o.Damaged, func(d backup.Damaged) bool { return l.Name == backupSnapshot+d.ID }):
		return true
	case l.Owner != owner:
		return false
	}
	// Its backup was removed or never begun. But disks that take turns at one mount point share an
	// owner if their repositories have no ids, so then it gets one more turn.
	base := withID(o.Complete, x.Base)
	return strings.Contains(owner, ".") || base != nil && l.CreatedUnixNs < base.CutUnixNs
}

// deleteBackupSnapshot deletes a snapshot, unless it has a clone or a hold.
func (s BackupService) deleteBackupSnapshot(ctx context.Context, volume, name string) error {
	switch err := volumeops.Snapshots(s.Session).MarkDeleted(ctx, volume, name); status.Of(err) {
	case status.Held:
		s.Say("keeping snapshot %s@%s: %v", volume, name, err)
	case status.NotFound: // a concurrent backup has deleted it
	default:
		return err
	}
	return nil
}
