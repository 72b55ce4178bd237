package cli

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// The snapshot of a backup blocks a shrink and a flatten until --drop-snapshots deletes it. That
// happens only if nothing else stands in the way.
func TestOwnedSnapshotsAreDroppedOnRequest(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	repo := filepath.Join(filepath.Dir(n.dir), "repo")
	list := func() []admin.Snapshot {
		return decodeJSON[[]admin.Snapshot](t, n.ok("snapshot", "ls", "c", "-o", "json"))
	}
	n.ok("volume", "create", "o", "--size", "128M")
	n.ok("snapshot", "create", "o@s")
	n.ok("volume", "clone", "o@s", "c")
	tool(t, "qemu-io", "-f", "raw", n.ok("volume", "attach", "c"), "-c", "write -P 7 100M 4k")
	n.ok("volume", "backup", "c", repo)
	base := "c@" + list()[0].Name
	n.ok("snapshot", "create", "c@mine")

	n.fails("add --drop-snapshots to delete backup-", "volume", "resize", "c", "--size", "64M")
	n.fails("delete mine", "volume", "resize", "c", "--size", "64M", "--discard-tail", "--drop-snapshots")
	n.fails("delete mine", "volume", "flatten", "c", "--drop-snapshots")
	n.ok("snapshot", "rm", "c@mine")
	n.fails("of data beyond that", "volume", "resize", "c", "--size", "64M", "--drop-snapshots")
	n.ok("snapshot", "hold", base, "--name", "audit")
	n.fails("held by audit", "volume", "flatten", "c", "--drop-snapshots")
	if left := list(); len(left) != 1 || left[0].Owner == "" || !slices.Equal(left[0].Holds, []string{"audit"}) {
		t.Fatalf("after the refusals: %+v", left)
	}
	n.ok("snapshot", "release", base, "--name", "audit")
	n.ok("volume", "flatten", "c", "--drop-snapshots")
	n.ok("volume", "backup", "c", repo)
	n.ok("volume", "resize", "c", "--size", "64M", "--discard-tail", "--drop-snapshots")
	if left := list(); len(left) > 0 {
		t.Errorf("after the shrink: %+v", left)
	}
}
