package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// loseChanges replaces the newest backup of a volume with one that lacks the changes since its base.
// All its checksums are right.
func loseChanges(n *testkit.Cluster, location, volume string) {
	ctx := n.T.Context()
	repo, err := backupops.OpenRepo(ctx, location, true, &backup.Passphrase{})
	n.Must(err)
	x, err := repo.Find(ctx, volume)
	n.Must(err)
	base, err := repo.Find(ctx, volume+"@"+x.Base)
	n.Must(err)
	n.Must(repo.Expire(ctx, x.Name()))
	x.Chunks, x.Attempt = nil, x.Attempt+1
	n.Must(repo.Begin(ctx, x))
	n.Must(repo.Create(ctx, x, base, backup.Dirty{}, bytes.NewReader(nil), func(int64) {}))
}

func TestDrillFindsABackupThatLacksChanges(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "db", "--size", "16M")
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	n.OK("protect", "set", "prod", "--volume", "db", "--every", "300d", "--to", "nas", "--keep-backups", "last=9")
	for round := range byte(2) {
		n.WriteTo("db", 1+round)
		n.OK("protect", "run", "prod")
		n.OK("protect", "drill", "prod")
	}
	n.WriteTo("db", 3)
	n.OK("protect", "run", "prod")
	n.OK("protect", "pause", "prod") // or it may replace the wrong backup before status shows it
	loseChanges(n, n.Beside("repo"), "db")
	n.OK("backup", "verify", "nas")
	if r := n.Cairn("protect", "drill", "prod"); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "differs from its snapshot: byte 0 ") {
		t.Fatalf("the drill of a wrong backup: %+v", r)
	}
	if b := testkit.Decode[backupops.Backup](t, n.OK("backup", "show", n.Beside("repo"), "db", "-o", "json")); !strings.Contains(b.Damaged, "differs") {
		t.Errorf("the repository lacks the verdict: %+v", b)
	}
	n.Cairn("backup", "verify", "nas") // right checksums do not overrule it
	n.AwaitStatus(2, "differs from its snapshot")
	drill := n.AwaitFinding("backup-bad", "the next backup").Command("protect drill")

	// The policy replaces the backup by itself.
	n.OK("protect", "resume", "prod")
	testkit.Until(t, "a drill passes", func() bool { return n.Cairn(drill...).Status == testkit.ExitOK })
	n.OK("backup", "restore", "nas", "db", "back")
	if !bytes.Equal(n.Image("back"), n.Image("db")) || n.Volumes() != "[back db]" {
		t.Errorf("the newest backup differs from the volume, or the volumes are %s", n.Volumes())
	}
	n.AwaitRecovery()
}

func TestDrillMarksOlderBackupsThatShareADamagedObject(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "db", "os", "--size", "16M")
	n.OK("vm", "create", "web", "--volume", "os", "--memory", "64M")
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	n.OK("protect", "set", "prod", "--volume", "db", "--vm", "web", "--every", "300d", "--to", "nas", "--keep-backups", "last=9")
	n.OK("protect", "pause", "prod") // so that no new backup repairs the object
	n.OK("protect", "run", "prod")
	objects := func() []string {
		paths, err := filepath.Glob(n.Beside("repo/data/*/*"))
		n.Must(err)
		return paths
	}
	intact := objects()
	n.WriteTo("db", 1)
	n.WriteTo("os", 1)
	n.OK("protect", "run", "prod")
	shared := slices.DeleteFunc(objects(), func(path string) bool { return slices.Contains(intact, path) })
	n.OK("protect", "run", "prod")
	for _, path := range shared {
		n.Must(os.Remove(path))
	}
	n.Fails("has failed for", "protect", "drill", "prod")
	for _, s := range testkit.Decode[health.Policy](t, n.OK("protect", "show", "prod", "-o", "json")).Subjects {
		backups := slices.DeleteFunc(s.Points, func(x health.RecoveryPoint) bool { return x.Kind != "backup" })
		for _, x := range backups {
			if damaged := x.Sequence >= uint64(len(backups)-1); damaged != (x.State == "bad") {
				t.Errorf("%s: only the last 2 of %d backups are damaged, but one is %+v", s.Label(), len(backups), x)
			}
		}
	}
}
