package cli

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

func TestTaskProgressCoversAllVolumes(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "os", "data", "--size", "16M")
	n.writeTo("os", 1)
	n.writeTo("data", 2)
	n.ok("vm", "create", "web", "--volume", "os", "--disk", "data", "--memory", "64M")
	n.ok("repo", "add", "nas", n.beside("repo"), "--hosts", "all", "--no-encrypt")
	n.ok("vm", "backup", "web", "nas")
	n.ok("vm", "restore", "nas", "web", "copy")
	n.ok("backup", "create", "os", "data", "nas", "--full")
	totals := map[string]uint64{}
	for _, x := range decodeJSON[[]admin.TaskView](t, n.ok("task", "ls", "-o", "json")) {
		totals[x.Kind] = x.TotalBytes
	}
	for _, kind := range []string{"vm-backup", "vm-restore", "backup"} {
		if totals[kind] != 2<<20 {
			t.Errorf("%s shows %d bytes, want one piece of each volume", kind, totals[kind])
		}
	}
}
