package state

import (
	"cmp"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/quote"
	"github.com/cairnstore/cairn/proto/status"
)

// This file binds VMs to hosts, and is the final authority on host capacity. However many
// schedulers there are, and however stale their view, a VM is bound only by a command, and only if
// it fits at that moment. The invariant is 0 ≤ Σ Need of a host's VMs ≤ Limit of the host,
// unless the host itself was made smaller.

// The scheduling steps of a VM (pb.VMQueue.step).
const (
	StepQueued   = "queued"   // waits for a host
	StepStarting = "starting" // its host must start it
	StepEvicting = "evicting" // its host must stop it
)

// Restart policies (pb.VMNeeds.restart); "" means always. A VM whose guest shut itself down is
// never restarted.
const (
	RestartAlways    = "always"
	RestartOnFailure = "on-failure" // not when QEMU was told to exit
	RestartNever     = "never"
)

// The steps of a live migration from host A to host B. They alone decide which of the two QEMU
// processes may run, and every transition is a compare-and-set:
//
//	            host  next  QEMU on A                 QEMU on B
//	migrating   A     B     runs, sends its memory    receives it, never runs
//	switched    B     A     never runs                never runs
//	landed      B     A     is terminated             must run
//	returning   A     B     must run again            is terminated
//
// The transition from migrating to switched is one log entry with the handover of all the VM's
// volumes. After switched only A decides, because only A's QEMU could run again: it chooses landed
// once that is ruled out, and returning otherwise.
const (
	StepMigrating = "migrating"
	StepSwitched  = "switched"
	StepLanded    = "landed"
	StepReturning = "returning"
)

// SecondHost returns the host other than vm.Host that may have a QEMU process of a VM and reserves
// resources for it, or "".
func SecondHost(vm *pb.VM) string {
	switch vm.GetQueue().GetStep() {
	case StepMigrating, StepSwitched:
		return vm.Queue.NextHost
	}
	return ""
}

// HasMachine reports whether a host may have a QEMU process of a VM.
func HasMachine(vm *pb.VM, host string) bool {
	return bound(vm) && host != "" && (vm.GetHost() == host || SecondHost(vm) == host)
}

// InMotion reports whether a VM is in a step of a live migration.
func InMotion(vm *pb.VM) bool {
	switch vm.GetQueue().GetStep() {
	case StepMigrating, StepSwitched, StepLanded, StepReturning:
		return true
	}
	return false
}

// bind implements BindVM. handed is true if the VM's volumes are handed over with it.
func (a *apply) bind(op *pb.BindVM, handed bool) (*pb.Result, error) {
	old := VMByName(a.kv, op.Vm)
	if old == nil {
		return nil, status.Errorf(status.NotFound, "there is no VM %s: create it first", op.Vm)
	}
	if old.Revision != op.Revision {
		return nil, status.Errorf(status.Conflict, "VM %s was changed concurrently (revision %d, not %d): retry", old.Name, old.Revision, op.Revision)
	}
	if err := a.checkNotOwned("VM", old.Name, old.Owner); err != nil && old.Desired == "stopped" { // once it runs, hosts and the leader bind it
		return nil, err
	}
	vm := proto.Clone(old).(*pb.VM)
	vm.Host, vm.Desired, vm.Queue = op.Host, op.Desired, proto.Clone(op.Queue).(*pb.VMQueue)
	a.setPending(old, vm, op)
	a.setOverhead(old, vm)
	a.limitMigration(vm.Queue)
	if !bound(vm) || vm.GetQueue().GetStep() == StepStarting { // a new QEMU process has the configured resources
		vm.MachineCpus, vm.MachineMemoryBytes = 0, 0
	}
	if err := cmp.Or(a.checkTenantMove(old, vm), a.checkStep(vm), a.bindHardware(old, vm, op.Observed)); err != nil {
		return nil, err
	}
	if err := checkMotion(old, vm, handed); err != nil {
		return nil, err
	}
	if err := cmp.Or(a.legacyVMQuota(old, vm), a.checkRoom(old, vm)); err != nil {
		return nil, err
	}
	if q := vm.Queue; q.GetStep() == StepQueued && q.SinceUnixNs == 0 {
		q.SinceUnixNs = a.now
	}
	a.storeVM(old, vm)
	if old.Desired != vm.Desired || old.Host != vm.Host || old.GetQueue().GetStep() != vm.GetQueue().GetStep() {
		a.event("VM %s: %s", vm.Name, describe(vm))
	}
	return &pb.Result{Vm: vm}, nil
}

// checkStep refuses inconsistent combinations of desired state, host and step.
func (a *apply) checkStep(vm *pb.VM) error {
	switch vm.Desired {
	case "running", "stopped", "paused":
	default:
		return status.Errorf(status.Invalid, "VM %s cannot have the state %q: use running, stopped or paused", vm.Name, vm.Desired)
	}
	q := vm.GetQueue()
	ok := false
	switch q.GetStep() {
	case "":
		ok = vm.Host != "" || vm.Desired == "stopped"
	case StepQueued:
		ok = vm.Host == "" && vm.Desired == "running"
	case StepStarting, StepEvicting:
		ok = vm.Host != "" && vm.Desired == "running"
	case StepMigrating, StepSwitched, StepLanded, StepReturning:
		paused := vm.Desired == "paused" && FormatOf(a.kv) >= supervisionFormat
		ok = vm.Host != "" && q.NextHost != "" && q.NextHost != vm.Host && (vm.Desired == "running" || paused) && !q.Sliced
		if why := PauseObstacle(a.kv, vm, q.NextHost); ok && q.Step == StepMigrating && why != "" {
			return status.Errorf(status.Unsupported, "host %s %s", q.NextHost, why)
		}
	}
	if !ok || len(q.GetReason()) > maxTextBytes || q.GetSliced() && !vm.GetNeeds().GetBatch() {
		return status.Errorf(status.Invalid, "VM %s cannot be %s on host %q in step %q (sliced: %v): this is a bug in the caller", vm.Name, vm.Desired, vm.Host, q.GetStep(), q.GetSliced())
	}
	return checkSeed(vm)
}

// checkMotion enforces the order of a migration's steps. A switched VM runs nowhere until it has
// landed or returned. The only alternative is to abandon the migration, by stopping the VM or by
// queueing it because its host is lost.
func checkMotion(old, vm *pb.VM, handed bool) error {
	was, is := old.GetQueue().GetStep(), vm.GetQueue().GetStep()
	next := vm.GetQueue().GetNextHost()
	stays := vm.Host == old.GetHost() && next == old.GetQueue().GetNextHost()
	swapped := vm.Host == old.GetQueue().GetNextHost() && next == old.GetHost()
	ok := true
	switch {
	case is == StepSwitched && handed:
		ok = was == StepMigrating && swapped
	case is == was && stays:
	case is == StepMigrating:
		ok = (was == "" || was == StepEvicting) && bound(old) && vm.Host == old.Host
	case is == StepSwitched:
		ok = false
	case is == StepReturning:
		ok = was == StepSwitched && swapped
	case is == StepLanded:
		ok = was == StepSwitched && stays
	default:
		ok = was != StepSwitched || vm.Host == ""
	}
	if !ok {
		return status.Errorf(status.Conflict, "VM %s is %s on host %q and cannot become %s on host %q: it is migrating; retry", vm.Name, stepName(was), old.GetHost(), stepName(is), vm.Host)
	}
	return nil
}

func stepName(step string) string {
	if step == "" {
		return "settled"
	}
	return step
}

// desiredText describes a VM's desired state, and its host if it has one.
func desiredText(vm *pb.VM) string {
	if vm.Host == "" {
		return vm.Desired
	}
	return quote.Sprintf("%s on host %q", vm.Desired, vm.Host)
}

// describe returns the event text for a VM's state.
func describe(vm *pb.VM) string {
	q := vm.GetQueue()
	text := desiredText(vm)
	switch q.GetStep() {
	case StepQueued:
		text = "waiting for a host"
	case StepStarting:
		text = "starting on host " + vm.Host
	case StepEvicting:
		text = "leaving host " + vm.Host
	case StepMigrating:
		text = fmt.Sprintf("migrating from host %s to host %s", vm.Host, q.NextHost)
	case StepSwitched:
		text = fmt.Sprintf("switched from host %s to host %s", q.NextHost, vm.Host)
	case StepLanded:
		text = fmt.Sprintf("resumed on host %s after migrating from host %s", vm.Host, q.NextHost)
	case StepReturning:
		text = fmt.Sprintf("resumed on host %s; migration to host %s aborted", vm.Host, q.NextHost)
	}
	if q.GetReason() != "" {
		text += ": " + q.Reason
	}
	return text
}
