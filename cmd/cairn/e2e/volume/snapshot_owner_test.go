package volume_test

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The snapshot of a backup blocks a shrink and a flatten until --drop-snapshots deletes it. That
// happens only if nothing else stands in the way.
func TestOwnedSnapshotsAreDroppedOnRequest(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	repo := n.Beside("repo")
	list := func() []volumeops.Snapshot {
		return testkit.Decode[[]volumeops.Snapshot](t, n.OK("snapshot", "ls", "c", "-o", "json"))
	}
	n.OK("volume", "create", "o", "--size", "128M")
	n.OK("snapshot", "create", "o@s")
	n.OK("volume", "clone", "o@s", "c")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "c"), "-c", "write -P 7 100M 4k")
	n.OK("volume", "backup", "c", repo)
	base := "c@" + list()[0].Name
	n.OK("snapshot", "create", "c@mine")

	n.Fails("add --drop-snapshots to delete backup-", "volume", "resize", "c", "--size", "64M")
	n.Fails("delete mine", "volume", "resize", "c", "--size", "64M", "--discard-tail", "--drop-snapshots")
	n.Fails("delete mine", "volume", "flatten", "c", "--drop-snapshots")
	n.OK("snapshot", "rm", "c@mine")
	n.Fails("of data beyond that", "volume", "resize", "c", "--size", "64M", "--drop-snapshots")
	n.OK("snapshot", "hold", base, "--name", "audit")
	n.Fails("held by audit", "volume", "flatten", "c", "--drop-snapshots")
	if left := list(); len(left) != 1 || left[0].Owner == "" || !slices.Equal(left[0].Holds, []string{"audit"}) {
		t.Fatalf("after the refusals: %+v", left)
	}
	n.OK("snapshot", "release", base, "--name", "audit")
	n.OK("volume", "flatten", "c", "--drop-snapshots")
	n.OK("volume", "backup", "c", repo)
	n.OK("volume", "resize", "c", "--size", "64M", "--discard-tail", "--drop-snapshots")
	if left := list(); len(left) > 0 {
		t.Errorf("after the shrink: %+v", left)
	}
}
