package cluster_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func freeBytes(t *testing.T, dir string) int64 {
	t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	return int64(st.Bavail) * st.Bsize
}

// Each host has a system disk, a block device and a store file. While one system disk is full, the
// others keep their free space, and volumes work on the other hosts.
func TestFullSystemDiskLeavesOtherHostsUntouched(t *testing.T) {
	t.Parallel()
	const systemBytes = 32 << 20
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	var hosts []*machines.Machine
	for n := 1; n <= 3; n++ {
		name := fmt.Sprint("host-", n)
		m := c.ConfigureHost(n, machines.Hardware{SystemBytes: systemBytes, Disks: []machines.DiskSpec{{SizeBytes: 1 << 30, Loop: true}, {SizeBytes: 1 << 30}}})
		c.Start(name)
		hosts = append(hosts, m)
		kinds := map[string]string{}
		for _, s := range c.StoresOfHost(name) {
			d := showStore(c, s.ID)
			kinds[d.Path] = d.Kind
		}
		if len(kinds) != 2 || kinds[m.Disks[0].Path] != "device" || !strings.Contains(kinds[m.Disks[1].Path], "file") {
			t.Fatalf("%s has the stores %v", name, kinds)
		}
	}
	c.OK("volume", "create", "v", "--size", "64M")

	filler := filepath.Join(hosts[2].StateDir(), "host", "filler")
	if err := os.WriteFile(filler, make([]byte, systemBytes), 0o600); !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("filling the system disk of host-3: %v", err)
	}
	for i, m := range hosts {
		if free := freeBytes(t, m.StateDir()); (free < systemBytes/2) != (i == 2) {
			t.Errorf("the system disk of host-%d has %d bytes free", i+1, free)
		}
	}
	readOn := func(host string) {
		testkit.Tool(t, "qemu-io", "-f", "raw", c.OK("volume", "attach", "v", "--host", host, "--hand-over"), "-c", "read -P 7 0 64k")
	}
	c.WriteTo("v", 7)
	c.InSync("v")
	readOn("host-2")
	c.Must(os.Remove(filler))
	readOn("host-3")
}
