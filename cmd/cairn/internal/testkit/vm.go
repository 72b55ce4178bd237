package testkit

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/internal/linux"
)

// OVMFDir holds the UEFI firmware of the ovmf package.
const OVMFDir = "/usr/share/OVMF"

// NeedQEMU skips the test unless this machine can run VMs.
func NeedQEMU(t *testing.T) {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "qemu-system-x86_64")
}

// VMOn waits until a VM runs on a host other than those named, and returns it.
func (c *Cluster) VMOn(name string, not ...string) (v vmops.VM) {
	c.T.Helper()
	Until(c.T, fmt.Sprintf("VM %s running, not on %v", name, not), func() bool {
		r := c.Cairn("vm", "show", name, "-o", "json")
		if r.Status != 0 {
			return false
		}
		v = Decode[vmops.VM](c.T, r.Out)
		ok := v.State == "running" && v.Step == ""
		for _, h := range not {
			ok = ok && v.Host != h
		}
		return ok
	})
	return v
}

// IsAlive reports whether a process exists and is not a zombie.
func IsAlive(pid int64) bool {
	p, err := linux.ReadProcess(int(pid))
	return err == nil && !p.Ended
}

// AwaitVM waits until ok accepts a VM, and returns it.
func (c *Cluster) AwaitVM(name string, ok func(vmops.VM) bool) (vm vmops.VM) {
	c.T.Helper()
	Until(c.T, "the expected state of VM "+name, func() bool {
		vm = Decode[vmops.VM](c.T, c.OK("vm", "show", name, "-o", "json"))
		return ok(vm)
	})
	return vm
}
