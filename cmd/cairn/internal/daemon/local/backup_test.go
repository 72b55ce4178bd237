package local

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// A backup names its cluster, so that a restore by the volume's name does not bring another
// cluster's disk.
func TestABackupNamesItsCluster(t *testing.T) {
	bucket, err := backup.OpenDir(t.TempDir(), true)
	if err != nil {
		t.Fatal(err)
	}
	repo, err := backup.Open(t.Context(), bucket, true, nil)
	if err != nil {
		t.Fatal(err)
	}
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		s.Progress = func(string, int64) admin.Progress { return silent{} }
		id := ""
		for ; id == ""; linux.Sleep(ctx, 50*time.Millisecond) {
			w, err := clusterops.Cluster(s).Status(ctx)
			if err != nil {
				t.Fatal(err)
			}
			id = w.ClusterID
		}
		create(ctx, t, s, "v", "")
		var own *backup.Index
		if err := backupops.Backups(s).Create(ctx, backupops.CreateBackup{Volumes: []string{"v"}, Open: func(bool) (*backup.Repo, error) { return repo, nil }, Done: func(x *backup.Index) { own = x }}); err != nil {
			t.Fatal(err)
		}
		addForeign := func(name string, cutUnixNs int64) {
			x := &backup.Index{Volume: "v", ID: name, CutUnixNs: cutUnixNs, ClusterUUID: "other"}
			err := repo.Begin(ctx, x)
			if err == nil {
				err = repo.Create(ctx, x, nil, nil, nil, func(int64) {})
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		addForeign("older", own.CutUnixNs-1)
		if x, err := backupops.Backups(s).Find(ctx, repo, "v"); err != nil || x.ClusterUUID != id {
			t.Errorf("the newest backup is %+v, and the cluster is %s: %v", x, id, err)
		}
		addForeign("newer", own.CutUnixNs+1)
		if _, err := backupops.Backups(s).Find(ctx, repo, "v"); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), own.Name()+" of this cluster") {
			t.Errorf("the newest backup is another cluster's: %v", err)
		}
		if _, err := backupops.Backups(s).Find(ctx, repo, "v@newer"); err != nil {
			t.Errorf("by its full name: %v", err)
		}
	})
}

// A volume that is restored for another tenant is not encrypted under the original tenant's key.
func TestARestoreForAnotherTenantChangesTheKey(t *testing.T) {
	repo, err := backupops.OpenRepo(t.Context(), t.TempDir(), true, nil)
	if err != nil {
		t.Fatal(err)
	}
	x := &backup.Index{Volume: "v", ID: "1", SizeBytes: 1 << 20, Settings: &backup.VolumeSettings{Replicas: 1, Domain: "host", Tenant: "acme", Key: "acme-key"}}
	if err := errors.Join(repo.Begin(t.Context(), x), repo.Create(t.Context(), x, nil, nil, nil, func(int64) {})); err != nil {
		t.Fatal(err)
	}
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		s.Progress = func(string, int64) admin.Progress { return silent{} }
		err := backupops.Backups(s).Restore(ctx, repo, backupops.RestoreBackup{Backup: "v", Name: "same"})
		if status.Of(err) != status.NotFound || !strings.Contains(err.Error(), "--no-encrypt") {
			t.Errorf("the cluster lacks the original's key: %v", err)
		}
		other := "zeta"
		if err := backupops.Backups(s).Restore(ctx, repo, backupops.RestoreBackup{Backup: "v", Name: "other", Tenant: &other}); err != nil {
			t.Fatal(err)
		}
		if v, err := s.Meta.Volume(ctx, "other"); err != nil || v.Tenant != other || v.WrappedBy != "default" {
			t.Errorf("restored as %v, %v", v, err)
		}

		early := &backup.Index{Volume: "early", ID: "1", SizeBytes: 1 << 20}
		if err := errors.Join(repo.Begin(ctx, early), repo.Create(ctx, early, nil, nil, nil, func(int64) {})); err != nil {
			t.Fatal(err)
		}
		r := backupops.RestoreBackup{Backup: "early", Name: "early"}
		if err := backupops.Backups(s).Restore(ctx, repo, r); status.Of(err) != status.Conflict || !strings.Contains(err.Error(), "--no-encrypt") {
			t.Errorf("a backup without settings: %v", err)
		}
		to := volumeops.ExportImage{Path: t.TempDir() + "/early.raw"}
		if err := (backupops.RepoRef{Session: s, Repo: repo}).Export(ctx, "early", to, false); status.Of(err) != status.Conflict {
			t.Errorf("its export: %v", err)
		}
		r.Unencrypted = true
		if err := backupops.Backups(s).Restore(ctx, repo, r); err != nil {
			t.Error(err)
		}
	})
}
