package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A repository of format 3 is read, takes backups once it is upgraded, and frees its old data once it is declared complete.
func TestOldRepositoryIsUpgradedAndEmptied(t *testing.T) {
	t.Parallel()
	const first, second = "db@20260102-030405-678", "db@20260103-030405-678"
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	nas, want := n.Beside("nas"), append(bytes.Repeat([]byte("a"), 4096), bytes.Repeat([]byte("b"), 4096)...)
	warns := func(says string, args ...string) {
		t.Helper()
		if r := n.Cairn(args...); r.Status != testkit.ExitOK || !strings.Contains(r.Err, says) {
			t.Fatalf("want a warning with %q: %+v", says, r)
		}
	}
	n.Must(os.CopyFS(nas, os.DirFS("../../../../chunk/backup/testdata/format3")))
	n.OK("volume", "create", "new", "--size", "1M")
	n.WriteTo("new", 7)
	warns("`cairn repo upgrade nas`", "repo", "add", "nas", nas, "--hosts", "all", "--no-encrypt")
	for _, repo := range []string{"nas", nas} {
		n.Fails("`cairn repo upgrade ", "backup", "create", "new", repo)
		n.OK("backup", "verify", repo)
	}
	n.Fails("old format (nas)", "upgrade", "--dry-run")

	n.OK("repo", "upgrade", "nas")
	n.OK("upgrade", "--dry-run")
	backUp(n, "new", "nas")
	warns("`cairn repo sweep nas --abandon`", "backup", "rm", "nas", first)
	warns("--abandon`", "backup", "rm", nas)
	warns("`cairn backup rm nas db@20260104-030405-678`", "repo", "sweep", "nas")
	n.OK("backup", "rm", "nas", "db@20260104-030405-678")
	if swept := testkit.Decode[backupops.Swept](t, n.OK("repo", "sweep", "nas", "-o", "json")); swept.Freed != 0 || swept.Doubtful != 2 {
		t.Errorf("before --abandon: %+v", swept)
	}
	if swept := testkit.Decode[backupops.Swept](t, n.OK("repo", "sweep", "nas", "--abandon", "-o", "json")); swept.Freed != 2 || swept.Doubtful != 0 {
		t.Errorf("with --abandon: %+v", swept)
	}
	if !bytes.Equal(backupImage(n, "nas", second), want) {
		t.Errorf("%s holds other data", second)
	}
}

func TestFormat3IsSweptOnlyAfterItsUpgrade(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	nas := n.Beside("nas")
	n.Must(os.CopyFS(nas, os.DirFS("../../../../chunk/backup/testdata/format3")))
	n.OK("backup", "rm", nas, "db@20260102-030405-678", "db@20260104-030405-678")
	if r := n.Cairn("repo", "sweep", nas, "--abandon"); r.Status != testkit.ExitOK || !strings.Contains(r.Err, "`cairn repo upgrade ") {
		t.Errorf("before the upgrade: %+v", r)
	}
	n.OK("repo", "upgrade", nas)
	if swept := testkit.Decode[backupops.Swept](t, n.OK("repo", "sweep", nas, "-o", "json")); swept.Freed != 2 {
		t.Errorf("after the upgrade: %+v", swept)
	}
}

func TestUnfinishedEncryptionIsCancelled(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	nas := n.Beside("nas")
	n.OK("volume", "create", "db", "--size", "1M")
	n.WriteTo("db", 7)
	n.OK("repo", "add", "nas", nas, "--hosts", "all", "--no-encrypt")
	n.Must(os.WriteFile(filepath.Join(nas, "cairn-backup-next"), nil, 0o600)) // as after a kill
	n.OK("repo", "encrypt", nas, "--cancel")
	backUp(n, "db", "nas")
}
