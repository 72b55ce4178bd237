package local

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
)

func TestMetaBackupKeepsABackupThatItDoesNotInclude(t *testing.T) {
	dir, reverted, file := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "cairn.meta")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	replace := func(what string, wantKept bool, backUp func() error) {
		t.Helper()
		before, err := os.ReadFile(file)
		must(err)
		must(backUp())
		names, err := filepath.Glob(file + "*")
		must(err)
		kept := false
		for _, name := range names {
			b, err := os.ReadFile(name)
			must(err)
			if name == file && bytes.Equal(b, before) {
				t.Errorf("%s: the file was not replaced", what)
			}
			kept = kept || bytes.Equal(b, before)
		}
		if kept != wantKept {
			t.Errorf("%s: kept is %v, with the files %v", what, kept, names)
		}
	}
	must(os.WriteFile(file, nil, 0o600))
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		replace("an empty file", false, func() error { return backupops.MetaBackups(s).Backup(ctx, file, file, nil) })
	})
	must(os.CopyFS(reverted, os.DirFS(filepath.Join(dir, "meta-1"))))
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		create(ctx, t, s, "u", "")
		replace("a backup from before a restart", true, func() error { return backupops.MetaBackups(s).Backup(ctx, file, file, nil) })
		create(ctx, t, s, "v", "")
		replace("an earlier backup", false, func() error { return backupops.MetaBackups(s).Backup(ctx, file, file, nil) })
	})
	offline := func(from string, keyOf *backup.Repo) func() error {
		return func() error {
			return backupops.MetaBackups((&admin.Session{Say: t.Logf})).BackupDirectory(t.Context(), from, file, file, keyOf)
		}
	}
	replace("a later backup", true, offline(reverted, nil))
	bucket, err := backup.OpenDir(t.TempDir(), true)
	must(err)
	repo, err := backup.Init(t.Context(), bucket, backup.InitOptions{Passphrase: "passphrase"})
	must(err)
	replace("an earlier backup, by an encrypted one", true, offline(filepath.Join(dir, "meta-1"), repo))
	replace("a later encrypted backup", true, offline(reverted, repo))
	replace("an encrypted backup of the same state", false, offline(reverted, repo))
	must(offline(reverted, nil)())
	upFor(t, t.TempDir(), func(ctx context.Context, s *admin.Session) {
		for _, name := range []string{"a", "b", "c", "d", "e", "f"} { // so that its backup has the later command
			create(ctx, t, s, name, "")
		}
		replace("another cluster's backup", true, func() error { return backupops.MetaBackups(s).Backup(ctx, file, file, nil) })
	})
}
