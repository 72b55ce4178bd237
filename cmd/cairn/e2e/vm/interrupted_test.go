package vm_test

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestLongInterruptedStartAndStopComplete(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := threeVMHosts(t)
	c.StartSector("m", guest.Writer, "host-1") // it ignores the power button
	s := c.Session()
	definition := func() *pb.VM {
		vm, err := vmops.VMs(s).Get(t.Context(), "m")
		c.Must(err)
		return vm
	}
	for _, hostCrashes := range []bool{false, true} {
		pid := c.VMOn("m").Pid
		stop := c.StartCommand("vm", "stop", "m", "--timeout", "10s")
		testkit.Until(t, "the stop has begun", func() bool { return definition().StopPending != nil })
		if c.KillCommand(stop); hostCrashes {
			c.Stop("host-1", syscall.SIGKILL)
			c.Must(syscall.Kill(int(pid), syscall.SIGKILL))
			c.Start("host-1")
		}
		c.AwaitVM("m", func(vm vmops.VM) bool { return vm.Desired == "stopped" && !testkit.IsAlive(pid) })

		// This is the first step of `cairn vm start`.
		c.Must(s.Do(t.Context(), &pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "m", Revision: definition().Revision, Host: "host-1", Desired: "running"}}}))
		c.VMOn("m")
	}
	c.OK("vm", "stop", "m", "--force")
}

// The end of the source's QEMU is not the guest's shutdown.
func TestLongStopFollowsAMigration(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := threeVMHosts(t)
	c.StartSector("m", guest.PowersOff, "host-1")
	testkit.Until(t, "the guest boots", func() bool { return strings.Contains(c.Serial("m"), guest.KeyPrompt) })
	stop := c.StartCommand("vm", "stop", "m", "--timeout", "10m")
	c.AwaitVM("m", func(vm vmops.VM) bool { return vm.Reason == "it is being stopped" })
	g := &testkit.Guest{Cluster: c, Name: "m"}
	g.Move("host-2")
	time.Sleep(time.Second) // for a stop that wrongly ends here
	vm := g.Show()
	if vm.Desired != "running" || vm.State != "running" {
		t.Fatalf("the guest has not been given its time: %+v", vm)
	}
	sendKey(c, vm)
	if c.Must(stop.Wait()); g.Show().Desired != "stopped" {
		t.Error("the VM is not stopped")
	}
}
