package cluster_test

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A metadata backup has volumes on a store that is then replaced, and so is its replacement. After a restore
// they are trusted without --force, and the old store can be removed again.
func TestRestoreOfMetadataFromBeforeAReplacement(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.ConfigureHost(1, machines.Hardware{Disks: []machines.DiskSpec{{SizeBytes: 1 << 30}}})
	c.Start("host-1")
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.WriteTo("v", 7)
	old, backup := c.StoresOfHost("host-1")[0].ID, c.Beside("backup")
	c.OK("meta", "backup", backup)
	second := c.OK("store", "replace", old, c.Beside("second"))
	c.OK("store", "replace", second, c.Beside("third"))
	c.WriteTo("v", 8)

	metas := []string{"meta-1", "meta-2", "meta-3"}
	c.Stop("host-1", syscall.SIGTERM)
	for _, name := range metas {
		c.Stop(name, syscall.SIGTERM)
		dir := filepath.Join(c.Dir, name)
		c.Must(os.Rename(dir, dir+".old"))
		testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", dir+".toml")
	}
	for _, name := range append(metas, "host-1") {
		c.Start(name)
	}
	if r := c.Cairn("volume", "trust", "v"); r.Status != 0 || !strings.Contains(r.Err, "cairn store rm "+old[:8]) {
		t.Fatalf("trust: %+v", r)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 8 0 64k", c.OK("volume", "attach", "v"))
	c.OK("store", "drain", old)
	c.OK("store", "rm", old)
	if stores := c.StoresOfHost("host-1"); len(stores) != 1 || stores[0].Path != c.Beside("third") {
		t.Errorf("the stores are %+v", stores)
	}
}
