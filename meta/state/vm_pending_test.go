package state

import (
	"cmp"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// rebind binds the VM m to the host "new".
func (c *cluster) rebind(b *pb.BindVM) *pb.Result {
	b.Vm, b.Revision, b.Host, b.Desired = "m", VMByName(c.kv, "m").Revision, "new", cmp.Or(b.Desired, "running")
	return c.do(bindVM(b))
}

func TestStartsAndStopsStayPending(t *testing.T) {
	for _, version := range []uint32{7, 8} {
		c := cpuHosts(t, version)
		c.ok(putVM(vmWithDisks("m"), true))
		expect := func(after string, pending bool) {
			c.edit("m", func(vm *pb.VM) { vm.StartPending, vm.StopPending = !pending, nil })
			if got := VMsUnderway(c.kv); (len(got) == 1) != (pending && version == 8) {
				t.Errorf("version %d, after %s: %v", version, after, got)
			}
		}
		c.rebind(&pb.BindVM{})
		expect("the user's bind", true)
		c.rebind(&pb.BindVM{Started: true})
		expect("the start", false)
		c.rebind(&pb.BindVM{Stop: &pb.StopOrder{TimeoutMs: 1}})
		expect("the stop's beginning", true)
		if vm := c.rebind(&pb.BindVM{Queue: &pb.VMQueue{Step: StepStarting}}).Vm; (vm.Desired == "stopped") != (version == 8) || vm.StopPending != nil {
			t.Errorf("version %d: a restart during the stop gives %v", version, vm)
		}
	}
}

// Version 8 stores the field as an unknown one. No command reads it.
func TestVMRecordsThatItHasStayed(t *testing.T) {
	for _, version := range []uint32{8, Format} {
		c := cpuHosts(t, version)
		c.ok(putVM(vmWithDisks("m"), true))
		for _, stayed := range []bool{true, false} {
			c.rebind(&pb.BindVM{Queue: &pb.VMQueue{Stayed: stayed}})
			if vm := VMByName(c.kv, "m"); vm.Host == "" || vm.GetQueue().GetStayed() != stayed {
				t.Errorf("version %d, after a bind with %v: %v", version, stayed, vm)
			}
		}
	}
}

func TestPausedVMMigratesOnlyBetweenCurrentHosts(t *testing.T) {
	for _, want := range []struct {
		version uint32
		to      string
		kind    status.Kind
	}{{7, "old", status.Invalid}, {8, "h0", status.Unsupported}, {8, "old", status.OK}} {
		c := cpuHosts(t, want.version)
		c.ok(putVM(vmWithDisks("m"), true))
		c.rebind(&pb.BindVM{Desired: "paused"})
		if res := c.rebind(&pb.BindVM{Desired: "paused", Queue: &pb.VMQueue{Step: StepMigrating, NextHost: want.to}}); status.Kind(res.Status) != want.kind {
			t.Errorf("%+v: %v", want, res)
		}
	}
}

// In the fixture, the VM m has started on the host "new" of cpuHosts, which has begun to stop it.
func TestVMOfStateVersion8(t *testing.T) {
	c := clusterFrom(t, "testdata/vm-state8.txt")
	vms := VMsUnderway(c.kv)
	if len(vms) != 1 {
		t.Fatal(vms)
	}
	if vm := vms[0]; vm.StopPending.GetTimeoutMs() != 60000 || cpuOf(&pb.Result{Vm: vm}) != "GenuineIntel Haswell [+pcid +ssbd]" ||
		!vm.Hardware.Supervised || vm.Hardware.Accelerator != "kvm" || Lacks(HostByName(c.kv, "old").Platform, vm) != "" {
		t.Error(vm)
	}
}
