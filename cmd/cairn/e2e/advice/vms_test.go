package advice_test

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// createVM creates a VM with an empty disk, so that nothing boots.
func createVM(c *testkit.Cluster, name string, flags ...string) {
	testkit.NeedQEMU(c.T)
	c.OK(append([]string{"volume", "create", name, "--size", "1M", "--replicas", "1"}, flags...)...)
	c.OK(append([]string{"vm", "create", name, "--volume", name, "--memory", "32M"}, flags...)...)
	c.T.Cleanup(func() { c.KillMachinesOf(name) })
}

func TestLongPausedVMLosesItsProcess(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	createVM(c, "m")
	c.OK("vm", "start", "m")
	c.OK("vm", "pause", "m")
	c.KillMachinesOf("m")
	c.AwaitFinding("vm-process-missing").Run("vm start")
	c.AwaitRecovery()
	c.VMOn("m")
}

func TestLongQueuedVMFailsToStart(t *testing.T) {
	long(t)
	c := start(t, 1, 1, `memory = "180M"`)
	createVM(c, "first")
	createVM(c, "m")
	c.OK("vm", "set", "m", "--kernel", c.Beside("missing"))
	c.OK("vm", "start", "first")
	c.OK("vm", "start", "m")
	if why := c.AwaitFinding("vm-queued").Run("place explain"); !strings.Contains(why, "memory") {
		t.Errorf("the host lacks memory, but the explanation is:\n%s", why)
	}
	c.OK("vm", "stop", "first", "--force")
	a := c.AwaitFinding("vm-start-failed", "remove the cause")
	c.OK("vm", "set", "m", "--kernel", "")
	a.Run("vm start")
	c.AwaitRecovery()
	c.VMOn("m")
}

func TestLongQuotaIsLoweredUnderVMs(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	c.OK("tenant", "create", "acme")
	createVM(c, "acme.m", "--tenant", "acme")
	c.OK("vm", "start", "acme.m")
	c.OK("tenant", "set", "acme", "--memory", "16M")
	c.AwaitFinding("vms-over-quota").Run("tenant set", "acme", "1", "32M")
	c.AwaitRecovery()
}

func TestLongVMsAreNewerThanRestoredMetadata(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	createVM(c, "started")
	createVM(c, "grown")
	c.OK("vm", "start", "grown")
	c.OK("meta", "backup", c.Beside("backup"))
	c.OK("vm", "stop", "grown", "--force")
	c.OK("vm", "set", "grown", "--memory", "48M")
	createVM(c, "created")
	for _, name := range []string{"started", "grown", "created"} {
		c.OK("vm", "start", name)
	}
	restore(c, c.Beside("backup"), "meta-1", "host-1")
	c.AwaitFinding("vm-unknown").Run("vm stop")
	c.AwaitFinding("vm-oversized").Run("vm set")
	c.AwaitFinding("vm-misplaced").Run("volume trust")
	c.AwaitRecovery()
	c.VMOn("grown")
}

// Another process has the only user ID that the host may give to QEMU.
func TestLongHostCannotIsolateVMs(t *testing.T) {
	long(t)
	testkit.NeedQEMU(t)
	uid := uint32(2_000_000_000 + os.Getpid())
	other := exec.Command("sleep", "600")
	other.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
	c := start(t, 1, 0)
	c.Must(other.Start())
	defer c.KillCommand(other)
	c.Start(configureHost(c, 1, fmt.Sprintf(`vm_uids = "%d-%[1]d"`, uid)))
	c.AwaitFinding("vm-isolation-unavailable", "set `require_vm_isolation = false` in its configuration and restart it")
	restartWith(c, "host-1", "require_vm_isolation", false)
	c.AwaitRecovery()
	createVM(c, "m")
	c.OK("vm", "start", "m")
}

func TestLongNoRoomForFailover(t *testing.T) {
	long(t)
	c := start(t, 1, 2, `memory = "180M"`)
	for i, name := range []string{"first", "second"} {
		createVM(c, name)
		c.OK("vm", "start", name, "--host", fmt.Sprint("host-", i+1))
	}
	args := c.AwaitFinding("no-room-for-failover", "stop or shrink a VM").Command("host show")
	if out := c.OK(append(args, "-o", "json")...); !strings.Contains(out, `"strandedVm": "first"`) || !strings.Contains(out, "too little memory") {
		t.Errorf("the VM or its reason is missing:\n%s", out)
	}
	if out := c.OK("host", "show", "host-1", "-o", "json"); !strings.Contains(out, `"assignedCpus": 1,`) {
		t.Errorf("the VM is not counted:\n%s", out)
	}
	c.OK("vm", "stop", "second", "--force")
	c.AwaitRecovery()
}
