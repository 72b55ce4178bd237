package vm_test

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A VM whose QEMU is killed is restarted until it counts as crashed. A guest that ignores a
// shutdown is forced off; here the disk is empty and nothing boots.
func TestLongVMRestartsUntilCrashed(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	n.OK("vm", "create", "m", "--volume", "v", "--memory", "64M")
	t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") }) // also after a failure
	n.OK("vm", "start", "m")
	for range 4 {
		was := killVM(n, "m")
		n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "running" && vm.Pid != was && vm.Step == "" })
	}
	killVM(n, "m")
	vm := n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "crashed" })
	if vm.Desired != "stopped" || vm.Host != "" {
		t.Errorf("a crashed VM is %+v", vm)
	}
	if r := n.Cairn("status", "--exit-code"); r.Status != 2 || !strings.Contains(r.Out, "VM m is stopped") {
		t.Errorf("status of a crashed VM: %+v", r)
	}
	if out := n.OK("events"); strings.Count(out, "starting on host host-1: ended") != 4 || !strings.Contains(out, "crashed") {
		t.Errorf("the ends of a VM are no events:\n%s", out)
	}
	n.AwaitFinding("vm-crashed").Run("vm start")
	n.AwaitRecovery()
	n.OK("vm", "reset", "m")
	begun := time.Now()
	if r := n.Cairn("vm", "stop", "m", "--timeout", "2s"); r.Status != 0 || !strings.Contains(r.Err, "was forced off") || !strings.Contains(n.OK("events"), "VM m: forced off") {
		t.Errorf("the result or the events do not say that the power was cut: %+v", r)
	}
	t.Logf("a guest that does not answer is stopped after %v, 2s of them its own", time.Since(begun))
	n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "stopped" && vm.Desired == "stopped" && vm.Host == "" })
	n.OK("vm", "rm", "m")
}

// After a takeover of a running VM's disk, the old QEMU never resumes. A new one starts when the
// disk is free again.
func TestLongVMRestartsAfterDiskTakeover(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "2")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	n.OK("vm", "create", "m", "--volume", "v", "--memory", "64M")
	t.Cleanup(func() { n.Cairn("vm", "stop", "m", "--force") })
	n.OK("vm", "start", "m", "--host", "host-1")
	was := n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "running" })
	n.Refuses("--force", "volume", "attach", "v", "--host", "host-2", "--takeover")
	n.OK("volume", "attach", "v", "--host", "host-2", "--takeover", "--force")
	n.AwaitVM("m", func(vm vmops.VM) bool {
		return vm.Pid == 0 && strings.Contains(vm.Reason, "host-2 has taken over its volume v")
	})
	n.AwaitFinding("vm-starting", "once the cause is gone")
	n.OK("volume", "detach", "v")
	n.AwaitRecovery()
	n.AwaitVM("m", func(vm vmops.VM) bool { return vm.State == "running" && vm.Pid != was.Pid && vm.Host == "host-1" })
}

// killVM kills a VM's QEMU, as the OOM killer would, and returns its process ID.
func killVM(n *testkit.Cluster, name string) int64 {
	n.T.Helper()
	vm := n.AwaitVM(name, func(vm vmops.VM) bool { return vm.Pid > 0 })
	if err := syscall.Kill(int(vm.Pid), syscall.SIGKILL); err != nil {
		n.T.Fatal(err)
	}
	return vm.Pid
}
