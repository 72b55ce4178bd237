package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// loseChanges replaces the newest backup of a volume with one that lacks the changes since its base.
// All its checksums are right.
func (n *localCluster) loseChanges(location, volume string) {
	ctx := n.t.Context()
	repo, err := admin.OpenRepo(ctx, location, true, &backup.Passphrase{})
	n.must(err)
	x, err := repo.Find(ctx, volume)
	n.must(err)
	base, err := repo.Find(ctx, volume+"@"+x.Base)
	n.must(err)
	n.must(repo.Expire(ctx, x.Name()))
	x.Chunks, x.Attempt = nil, x.Attempt+1
	n.must(repo.Begin(ctx, x))
	n.must(repo.Create(ctx, x, base, backup.Dirty{}, bytes.NewReader(nil), func(int64) {}))
}

func TestDrillFindsABackupThatLacksChanges(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "db", "--size", "16M")
	n.ok("repo", "add", "nas", n.beside("repo"), "--hosts", "all", "--no-encrypt")
	n.ok("protect", "set", "prod", "--volume", "db", "--every", "300d", "--to", "nas", "--keep-backups", "last=9")
	for round := range byte(2) {
		n.writeTo("db", 1+round)
		n.ok("protect", "run", "prod")
		n.ok("protect", "drill", "prod")
	}
	n.writeTo("db", 3)
	n.ok("protect", "run", "prod")
	n.loseChanges(n.beside("repo"), "db")
	n.ok("backup", "verify", "nas")
	if r := n.cairn("protect", "drill", "prod"); r.status != exitFailed || !strings.Contains(r.err, "differs from its snapshot: byte 0 ") {
		t.Fatalf("the drill of a wrong backup: %+v", r)
	}
	n.awaitStatus(2, "differs from its snapshot")

	// The policy replaces the backup by itself.
	until(t, "a drill passes", func() bool { return n.cairn("protect", "drill", "prod").status == exitOK })
	n.ok("backup", "restore", "nas", "db", "back")
	if !bytes.Equal(n.image("back"), n.image("db")) || n.volumes() != "[back db]" {
		t.Errorf("the newest backup differs from the volume, or the volumes are %s", n.volumes())
	}
	n.awaitStatus(0)
}

func TestDrillMarksOlderBackupsThatShareADamagedObject(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "db", "os", "--size", "16M")
	n.ok("vm", "create", "web", "--volume", "os", "--memory", "64M")
	n.ok("repo", "add", "nas", n.beside("repo"), "--hosts", "all", "--no-encrypt")
	n.ok("protect", "set", "prod", "--volume", "db", "--vm", "web", "--every", "300d", "--to", "nas", "--keep-backups", "last=9")
	n.ok("protect", "pause", "prod") // so that no new backup repairs the object
	n.ok("protect", "run", "prod")
	objects := func() []string {
		paths, err := filepath.Glob(n.beside("repo/data/*/*"))
		n.must(err)
		return paths
	}
	intact := objects()
	n.writeTo("db", 1)
	n.writeTo("os", 1)
	n.ok("protect", "run", "prod", "db")
	shared := slices.DeleteFunc(objects(), func(path string) bool { return slices.Contains(intact, path) })
	n.ok("protect", "run", "prod", "web")
	n.ok("protect", "run", "prod")
	for _, path := range shared {
		n.must(os.Remove(path))
	}
	n.fails("has failed for", "protect", "drill", "prod")
	for _, s := range decodeJSON[health.Policy](t, n.ok("protect", "show", "prod", "-o", "json")).Subjects {
		backups := slices.DeleteFunc(s.Points, func(x health.RecoveryPoint) bool { return x.Kind != "backup" })
		for _, x := range backups {
			if damaged := x.Sequence >= uint64(len(backups)-1); damaged != (x.State == "bad") {
				t.Errorf("%s: only the last 2 of %d backups are damaged, but one is %+v", s.Label(), len(backups), x)
			}
		}
	}
}
