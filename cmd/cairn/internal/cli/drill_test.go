package cli

import (
	"bytes"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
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
