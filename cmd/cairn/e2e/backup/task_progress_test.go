package backup_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestTaskProgressCoversAllVolumes(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "os", "data", "--size", "16M")
	n.WriteTo("os", 1)
	n.WriteTo("data", 2)
	n.OK("vm", "create", "web", "--volume", "os", "--disk", "data", "--memory", "64M")
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	n.OK("vm", "backup", "web", "nas")
	n.OK("vm", "restore", "nas", "web", "copy")
	n.OK("backup", "create", "os", "data", "nas", "--full")
	totals := map[string]uint64{}
	for _, x := range testkit.Decode[[]admin.TaskView](t, n.OK("task", "ls", "-o", "json")) {
		totals[x.Kind] = x.TotalBytes
	}
	for kind, piece := range map[string]uint64{"vm-backup": 1 << 20, "vm-restore": 64 << 10, "backup": 1 << 20} {
		if totals[kind] != 2*piece {
			t.Errorf("%s shows %d bytes, want one piece of each volume", kind, totals[kind])
		}
	}
}
