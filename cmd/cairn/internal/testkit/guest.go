package testkit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/proto/status"
)

// Guest is a VM in whose guest a test runs commands.
type Guest struct {
	*Cluster
	Ctx  context.Context
	Name string
}

// GuestImage returns the kernel and initrd of the test guest. It skips the test if this machine
// cannot build or boot them.
func GuestImage(t *testing.T, cfg guest.Config) guest.Image {
	t.Helper()
	NeedQEMU(t)
	testenv.Programs(t, "busybox")
	img, err := guest.Ensure(t.Context(), cfg)
	if errors.Is(err, status.NotFound) || errors.Is(err, status.Unsupported) || errors.Is(err, status.Unavailable) {
		testenv.Missing(t, "a guest image (%v)", err)
	}
	if err != nil {
		t.Fatal(err)
	}
	return img
}

// BootVM starts a cluster and boots a guest on it. more are extra flags for `vm create`.
func BootVM(t *testing.T, hosts int, more ...string) *Guest {
	t.Helper()
	NeedQEMU(t)
	return BootOn(t, Up(t, Dir(t), "--hosts", fmt.Sprint(hosts)), more...)
}

// BootOn boots a guest on an existing cluster.
func BootOn(t *testing.T, n *Cluster, more ...string) *Guest {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	boot := GuestImage(t, guest.Config{Storage: true})
	g := &Guest{n, ctx, "m"}
	g.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	g.OK(append([]string{"vm", "create", "m", "--volume", "v", "--memory", fmt.Sprint(guest.MemoryBytes), "--kernel", boot.Kernel, "--initrd", boot.Initrd, "--append", boot.Append}, more...)...)
	t.Cleanup(func() { g.Cairn("vm", "stop", "m", "--force") }) // QEMU would outlive the cluster
	g.OK("vm", "start", "m", "--host", "host-1")
	return g
}

// Show returns the current state of the VM.
func (g *Guest) Show() vmops.VM {
	g.T.Helper()
	return Decode[vmops.VM](g.T, g.OK("vm", "show", g.Name, "-o", "json"))
}

// Move live-migrates the VM and waits for the source QEMU to exit, so that it does not outlive the
// test.
func (g *Guest) Move(to string) {
	g.T.Helper()
	left := int(g.Show().Pid)
	g.OK("vm", "migrate", g.Name, "--to", to)
	Until(g.T, "the machine that the VM has left ends", func() bool { return syscall.Kill(left, 0) != nil })
}

// Sh runs commands in the guest, each of which must succeed, and returns the output of the last.
func (g *Guest) Sh(commands ...string) (out string) {
	g.T.Helper()
	c, err := guest.Dial(g.Ctx, g.Show().Console)
	if err != nil {
		g.T.Fatal(err)
	}
	defer func() {
		if err := c.Close(); err != nil {
			g.T.Error(err)
		}
	}()
	for _, command := range commands {
		if out, err = c.Must(g.Ctx, command); err != nil {
			g.T.Fatal(err)
		}
	}
	return strings.TrimSpace(out)
}
