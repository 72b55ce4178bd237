package state

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A running VM that is reconfigured to be smaller keeps its resources until it restarts, and an
// update based on a stale revision is refused.
func TestPutVMWhileRunning(t *testing.T) {
	c := newYard(t, 1)
	c.raw(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: 6}}})
	vm := c.vmOf("m", 4, nil)
	vm = c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: vm.Revision, Host: "h0", Desired: "running"})).Vm
	less := proto.CloneOf(vm)
	less.Cpus, less.MemoryBytes = 1, 1<<20
	set := func(vm *pb.VM) *pb.Command {
		return &pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}}
	}
	now := c.ok(set(less)).Vm
	if takes := Takes(now); takes[0] != 4000 || takes[1] != 1<<30+machineBytes {
		t.Errorf("its machine has 4 processors and 1 GiB, and %v is kept for it", takes)
	}
	wantKind(t, c.do(set(less)), status.Conflict, "was changed concurrently")
	now = c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: now.Revision, Host: "h0", Desired: "running", Queue: &pb.VMQueue{Step: StepStarting}})).Vm
	if takes := Takes(now); takes[0] != 1000 || takes[1] != 1<<20+machineBytes {
		t.Errorf("started anew it takes %v", takes)
	}
	for _, bad := range []func(*pb.VM){
		func(vm *pb.VM) { vm.Roles = map[string]string{"other": "cdrom"} },
		func(vm *pb.VM) { vm.Disks, vm.Roles = []string{"d"}, map[string]string{"d": "floppy"} },
		func(vm *pb.VM) { vm.Boot = []string{"other"} },
		func(vm *pb.VM) { vm.Firmware = "coreboot" },
	} {
		vm := proto.CloneOf(now)
		bad(vm)
		wantKind(t, c.do(set(vm)), status.Invalid, "VM m cannot")
	}
}

// Deleting a queued VM fails with instructions for removing it from the queue.
func TestDeleteVMRefusedWhileQueued(t *testing.T) {
	c := newYard(t, 1)
	vm := c.vmOf("big", 1, nil)
	c.ok(bindVM(&pb.BindVM{Vm: "big", Revision: vm.Revision, Desired: "running", Queue: &pb.VMQueue{Step: StepQueued}}))
	wantKind(t, c.do(&pb.Command{Op: &pb.Command_DeleteVm{DeleteVm: &pb.DeleteVM{Name: "big"}}}), status.Held, "is waiting for a host")
}

func TestLackOfRoomIsReportedInUnits(t *testing.T) {
	c := newYard(t, 1)
	vm := c.vmOf("m", 1, nil)
	vm = c.ok(bindVM(&pb.BindVM{Vm: "m", Revision: vm.Revision, Host: "h0", Desired: "running"})).Vm
	vm.MemoryBytes = 1 << 40
	wantKind(t, c.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Vm: vm, Revision: vm.Revision}}}), status.NoSpace, "GiB of memory free and VM m needs 1 TiB")
}
