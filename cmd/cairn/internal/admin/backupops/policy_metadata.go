// This file keeps backups of the metadata in a repository, and reads them back.

package backupops

import (
	"context"
	"errors"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/server"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// backUpMetadata stores a verified backup of the metadata as a document that is named for the
// cluster's id.
func (w *policyRun) backUpMetadata(r SnapshotBackup) error {
	x := &backup.Index{Volume: backup.DocumentName(backup.DocumentMeta, w.cluster), ID: r.ID, ClusterUUID: w.cluster,
		Policy: r.Policy, Sequence: r.Sequence, Tiers: r.Tiers, Rewrite: r.Rewrite, Task: w.ID(), Attempt: uint64(w.Attempt())}
	if _, err := w.repo.Find(w.ctx, x.Name()); status.Of(err) != status.NotFound {
		return err
	}
	return withUnnamedFile(func(f *os.File) error {
		if err := w.Meta.Backup(w.ctx, f); err != nil {
			return err
		}
		size, err := f.Seek(0, io.SeekCurrent)
		if err != nil {
			return err
		}
		h, err := server.CheckBackup(io.NewSectionReader(f, 0, size))
		if err != nil {
			return admin.GiveUp(err)
		}
		x.CutUnixNs = h.Time.UnixNano()
		if err := Backups(w.TaskRun.Session).orderDocument(w.ctx, w.repo, x); err != nil {
			return err
		}
		bar := w.Progress("backing up the metadata", size)
		err = w.repo.PutDocumentFrom(w.ctx, x, f, size, bar.Add)
		bar.Finish(err)
		return err
	})
}

// withUnnamedFile calls f with a temporary file that is gone even if the process is killed.
func withUnnamedFile(f func(*os.File) error) error {
	file, err := os.CreateTemp("", "cairn-")
	if err != nil {
		return err
	}
	if err = os.Remove(file.Name()); err == nil {
		err = f(file)
	}
	return errors.Join(err, file.Close())
}

// LatestMetaBackup selects the newest backup of the metadata in a repository.
const LatestMetaBackup = "latest"

// WithMetaBackup copies a policy's backup of the metadata to a file in memory, and calls f with that
// file and the backup's id. which is that id or LatestMetaBackup. If several clusters share the
// repository, it is preceded by the cluster's id and "@". It needs no cluster.
func WithMetaBackup(ctx context.Context, repo *backup.Repo, which string, f func(file, id string) error) error {
	x, err := findMetaBackup(ctx, repo, which)
	if err != nil {
		return err
	}
	return admin.WithCopyInMemory(io.NewSectionReader(repo.NewReader(ctx, x), 0, int64(x.SizeBytes)), func(file string) error { return f(file, x.ID) })
}

func findMetaBackup(ctx context.Context, repo *backup.Repo, which string) (*backup.Index, error) {
	cluster, id := ids.ParseName(which)
	if id == "" {
		cluster, id = "", which
	}
	all, err := repo.DocumentOutlines(ctx, backup.DocumentMeta)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(x *backup.Index) bool { return cluster != "" && x.ClusterUUID != cluster })
	if len(all) == 0 {
		return nil, status.Errorf(status.NotFound, "%s has no backup of this metadata: a policy with --metadata makes them", repo)
	}
	var names, latest []string // newest first
	var found []*backup.Index  // at most one of each cluster
	for _, x := range slices.Backward(all) {
		names = append(names, x.ID)
		if (id == LatestMetaBackup || id == x.ID) && !slices.ContainsFunc(found, func(o *backup.Index) bool { return o.ClusterUUID == x.ClusterUUID }) {
			found, latest = append(found, x), append(latest, ids.SnapshotName(x.ClusterUUID, x.ID))
		}
	}
	switch len(found) {
	case 0:
		return nil, status.Errorf(status.NotFound, "%s has no backup %s of the metadata: specify %s, or one of %s", repo, id, LatestMetaBackup, units.Some(names))
	case 1:
		if err := checkNoNewerDamage(ctx, repo, found[0], id); err != nil {
			return nil, err
		}
		return repo.Find(ctx, found[0].Name())
	}
	return nil, status.Errorf(status.Invalid, "%s has the metadata of several clusters: specify one of %s", repo, strings.Join(latest, ", "))
}

// checkNoNewerDamage refuses to pass x off as the latest backup if another one, whose date cannot be
// read, is damaged.
func checkNoNewerDamage(ctx context.Context, repo *backup.Repo, x *backup.Index, id string) error {
	if id != LatestMetaBackup {
		return nil
	}
	l, err := repo.Outlines(ctx, x.Volume, nil)
	if err == nil && len(l.Damaged) > 0 {
		err = status.Errorf(status.Corrupt, "backup %s of the metadata is damaged or missing, and may be the latest: to use the latest intact one, specify %s", l.Damaged[0].ID, x.ID)
	}
	if err == nil {
		err = repo.CheckNoneLost(ctx, x.Volume)
	}
	return err
}
