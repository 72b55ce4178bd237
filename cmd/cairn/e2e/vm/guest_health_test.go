package vm_test

import (
	"errors"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// pressKey returns the VM as it was before.
func pressKey(c *testkit.Cluster, name string) vmops.VM {
	testkit.Until(c.T, "the guest boots", func() bool { return strings.Contains(c.Serial(name), guest.KeyPrompt) })
	vm := c.VMOn(name)
	sendKey(c, vm)
	return vm
}

func sendKey(c *testkit.Cluster, vm vmops.VM) {
	console, err := net.Dial("unix", vm.Console)
	c.Must(err)
	c.T.Cleanup(func() { _ = console.Close() })
	_, err = console.Write([]byte("x"))
	c.Must(err)
}

// checkCrash requires the restart policy to apply to a guest that crashes on a key.
func checkCrash(c *testkit.Cluster, s guest.Sector, why string) {
	c.StartSector("m", s, "host-1")
	was := pressKey(c, "m")
	c.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "running" && vm.Pid != was.Pid && vm.Step == "" })
	for _, command := range []string{"status", "events"} {
		testkit.WantText(c.T, c.Cairn(command), why)
	}
	c.OK("vm", "set", "m", "--restart", "never")
	pressKey(c, "m")
	c.AwaitFinding("vm-crashed").Run("vm stop")
	c.AwaitRecovery()
}

func TestPanickedGuestFollowsItsRestartPolicy(t *testing.T) {
	t.Parallel()
	testkit.NeedQEMU(t)
	checkCrash(testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1"), guest.Panics, "the guest panicked")
}

func TestLongStalledGuestIsReportedAndKept(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	c := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	c.StartSector("m", guest.Writer, "host-1")
	vm := c.VMOn("m")
	conn, err := net.Dial("unix", filepath.Join(filepath.Dir(vm.Console), "qmp.sock"))
	c.Must(err)
	monitor, err := qmp.New(t.Context(), conn)
	c.Must(err)
	c.Must(errors.Join(monitor.Do(t.Context(), "stop", nil, nil), monitor.Close()))
	advice := c.AwaitFinding("vm-halted")
	testkit.Until(t, "the event and the plan of a maintenance give the reason", func() bool {
		return strings.Contains(c.OK("events"), "another program") && strings.Contains(c.Cairn("host", "maintenance", "host-1", "--for", "1h", "--dry-run", "--force").Err, "another program")
	})
	advice.Run("vm resume")
	c.AwaitRecovery()
	c.KeepsWriting("m")

	c.Must(syscall.Kill(int(vm.Pid), syscall.SIGSTOP))
	advice = c.AwaitFinding("vm-unresponsive")
	advice.Run("vm stop")
	advice.Run("vm start")
	c.AwaitRecovery()
}

func TestLongGuestThatWaitsForItsDiskIsKept(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	c := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	c.Must(guest.Writer.WriteImage(c.Beside("raw")))
	c.OK("tenant", "create", "acme")
	c.OK("volume", "create", "acme.os", "--size", "1M", "--tenant", "acme")
	testkit.Tool(t, "qemu-img", "convert", "-n", "-f", "raw", "-O", "raw", c.Beside("raw"), strings.TrimSpace(c.OK("volume", "attach", "acme.os")))
	c.OK("snapshot", "create", "acme.os", "--name", "s")
	c.OK("volume", "clone", "acme.os@s", "acme.v")
	c.OK("tenant", "set", "acme", "--physical", "1M")
	c.OK("vm", "create", "m", "--volume", "acme.v", "--memory", "64M")
	t.Cleanup(func() { c.KillMachinesOf("m") })
	c.OK("vm", "start", "m")
	c.AwaitFinding("vm-waits-for-disk", "resolve the problem of its volume")
	was := c.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "io-error" })
	c.OK("tenant", "set", "acme", "--physical", "10G")
	c.AwaitRecovery("no-space-errors") // that stays for an hour
	if c.KeepsWriting("m"); c.VMOn("m").Pid != was.Pid {
		t.Error("the guest was restarted")
	}
}
