package testkit

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// ConfigureHost is Configure for a host with its own hardware. The host keeps its state on the
// machine's system disk, and has a store on each of its data disks, of which it needs at least one.
func (c *Cluster) ConfigureHost(n int, hw machines.Hardware, more ...string) *machines.Machine {
	c.T.Helper()
	if hw.SystemBytes > 0 || slices.ContainsFunc(hw.Disks, func(d machines.DiskSpec) bool { return d.Loop }) {
		needLoopDevices(c.T)
		testenv.Programs(c.T, "mkfs.ext4")
	}
	m, err := machines.NewMachine(filepath.Join(c.Dir, fmt.Sprint("machine-", n)), hw)
	c.Must(err)
	c.T.Cleanup(func() { c.Must(m.Close()) }) // the kernel releases the disks once the host has ended
	var stores []map[string]any
	for _, d := range m.Disks {
		stores = append(stores, d.Store())
	}
	c.Must(machines.EditConfig(c.Configure("host.toml", n, more...), func(cfg machines.Config) {
		cfg["dir"], cfg["store"] = filepath.Join(m.StateDir(), "host"), stores
	}))
	return m
}

// LoopDevice returns an empty block device of 1 GiB.
func LoopDevice(t *testing.T) string {
	t.Helper()
	needLoopDevices(t)
	d, err := machines.NewDisk(filepath.Join(t.TempDir(), "disk"), machines.DiskSpec{SizeBytes: 1 << 30, Loop: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	return d.Path
}

func needLoopDevices(t *testing.T) {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "losetup", "/dev/loop-control")
}
