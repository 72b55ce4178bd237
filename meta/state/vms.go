package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file stores VM definitions and their indexes, in these tables in addition to those in
// schema.go:
//
//	P host 0 vm    empty: the VM uses resources on the host
//	G group 0 vm   empty: the same VMs, by group
//	Q vm           empty: the VM is in a scheduling step, waits for its time slice, or has a pending start or stop
const (
	tOnHost   = 'P'
	tInGroup  = 'G'
	tUnderway = 'Q'
)

func (a *apply) putVM(op *pb.PutVM) (*pb.Result, error) {
	vm := op.GetVm()
	if !validName(vm.GetName()) {
		return nil, badName("VM", vm.GetName())
	}
	old := VMByName(a.kv, vm.Name)
	if op.Create && old != nil {
		return nil, status.Errorf(status.Exists, "VM %s already exists: choose another name or remove it first", vm.Name)
	}
	if !op.Create && old == nil {
		return nil, status.Errorf(status.NotFound, "there is no VM %s: create it first", vm.Name)
	}
	if op.Revision != 0 && op.Revision != old.GetRevision() {
		return nil, status.Errorf(status.Conflict, "VM %s was changed concurrently (revision %d, not %d): retry", vm.Name, old.GetRevision(), op.Revision)
	}
	if err := a.checkNameFree("VM", vm.Name, old != nil); err != nil {
		return nil, err
	}
	vm = proto.Clone(vm).(*pb.VM)
	vm.CreatedUnixNs = a.now
	if old != nil {
		vm.CreatedUnixNs = old.CreatedUnixNs
	}
	if vm.Queue = old.GetQueue(); old.GetHost() != vm.Host || old.GetDesired() != vm.Desired {
		vm.Queue = nil
	}
	a.recordMachine(old, vm, op.Revision != 0)
	if FormatOf(a.kv) >= 7 {
		vm.Id = old.GetId()
	}
	a.keepPending(old, vm)
	a.setOverhead(old, vm)
	a.setPublicBoot(old, vm)
	if err := cmp.Or(a.ownVM(old, vm), a.checkTenantMove(old, vm), a.checkVM(vm), a.checkTransports(vm), a.setHardware(old, vm), a.checkStep(vm), checkMotion(old, vm, false), a.legacyVMQuota(old, vm), a.setNICs(old, vm), a.setGuest(old, vm), a.checkRoom(old, vm)); err != nil {
		return nil, err
	}
	a.recordOwner(old, vm)
	a.storeVM(old, vm)
	if old == nil || old.Desired != vm.Desired || old.Host != vm.Host {
		a.event("VM %s: %s", vm.Name, desiredText(vm))
	}
	return &pb.Result{Vm: vm}, nil
}

func (a *apply) deleteVM(op *pb.DeleteVM) (*pb.Result, error) {
	vm := VMByName(a.kv, op.Name)
	if vm == nil {
		return nil, NoVM(op.Name)
	}
	if err := a.checkNotOwned("VM", vm.Name, vm.Owner); err != nil {
		return nil, err
	}
	if err := CheckRemovable(vm); err != nil && (vm.Desired == "running" || FormatOf(a.kv) >= 7) {
		return nil, err
	}
	undoable := FormatOf(a.kv) >= 7 // an older node ignores keep_seconds
	if _, err := keepNs(op.KeepSeconds); undoable && err != nil {
		return nil, err
	}
	a.unindexVM(vm)
	a.kv.Delete(key(tVM, op.Name))
	if !undoable {
		a.event("VM %s removed", op.Name)
		return &pb.Result{Vm: vm}, nil
	}
	res := a.keepDeletedVM(vm, a.vmKeepSeconds(vm, op))
	if op.Disks {
		disks, err := a.deleteDisks(vm, op)
		if err != nil {
			return nil, err
		}
		res.Volumes = append(res.Volumes, disks...)
	}
	return res, nil
}

// CheckRemovable refuses the removal of a VM that is not stopped. vm may be nil.
func CheckRemovable(vm *pb.VM) error {
	switch {
	case vm == nil || vm.Desired == "stopped":
		return nil
	case vm.Host == "":
		return status.Errorf(status.Held, "VM %s is waiting for a host: remove it from the queue with `cairn vm stop %s` first", vm.Name, vm.Name)
	}
	return status.Errorf(status.Held, "VM %s is %s on host %s: stop it first", vm.Name, vm.Desired, vm.Host)
}

func bound(vm *pb.VM) bool { return vm.GetHost() != "" && vm.GetDesired() != "stopped" }

// VMsOn returns the VMs that use resources on a host.
func VMsOn(kv KV, host string) []*pb.VM { return indexed(kv, key(tOnHost, host, "\x00")) }

// VMsUnderway returns the VMs that are in a scheduling step, wait for their time slice, or have a pending start or stop.
func VMsUnderway(kv KV) []*pb.VM { return indexed(kv, key(tUnderway)) }

func indexed(kv KV, prefix []byte) (out []*pb.VM) {
	var names []string
	kv.Scan(prefix, nil, func(k, _ []byte) bool {
		names = append(names, string(k[len(prefix):]))
		return true
	})
	for _, n := range names {
		if vm := VMByName(kv, n); vm != nil {
			out = append(out, vm)
		}
	}
	return out
}

// storeVM writes a VM, raises its revision and updates the indexes.
func (a *apply) storeVM(old, vm *pb.VM) {
	a.unindexVM(old)
	vm.Revision = old.GetRevision() + 1
	vm.HostEpoch, vm.NextEpoch = a.epochOf(vm.Host), a.epochOf(SecondHost(vm))
	put(a.kv, key(tVM, vm.Name), vm)
	a.indexNICs(vm, true)
	if vm.GetQueue().GetStep() != "" || vm.GetQueue().GetSliced() || a.hasPending(vm) {
		a.kv.Set(key(tUnderway, vm.Name), []byte{})
	}
	if counts(vm) && FormatOf(a.kv) >= 6 {
		a.kv.Set(vmCountKey(vm), []byte{})
	}
	if !bound(vm) {
		return
	}
	a.kv.Set(key(tOnHost, vm.Host, "\x00", vm.Name), []byte{})
	if h := SecondHost(vm); h != "" {
		a.kv.Set(key(tOnHost, h, "\x00", vm.Name), []byte{})
	}
	if g := vm.GetNeeds().GetGroup(); g != "" {
		a.kv.Set(key(tInGroup, g, "\x00", vm.Name), []byte{})
	}
}

func (a *apply) unindexVM(old *pb.VM) {
	if old == nil {
		return
	}
	a.kv.Delete(key(tUnderway, old.Name))
	if counts(old) {
		a.kv.Delete(vmCountKey(old))
	}
	a.indexNICs(old, false)
	if !bound(old) {
		return
	}
	a.kv.Delete(key(tOnHost, old.Host, "\x00", old.Name))
	if h := SecondHost(old); h != "" {
		a.kv.Delete(key(tOnHost, h, "\x00", old.Name))
	}
	if g := old.GetNeeds().GetGroup(); g != "" {
		a.kv.Delete(key(tInGroup, g, "\x00", old.Name))
	}
}

// checkVM validates a VM definition.
func (a *apply) checkVM(vm *pb.VM) error {
	n := vm.GetNeeds()
	texts := []string{n.GetGroup(), n.GetNear(), n.GetApart(), n.GetDomain(), n.GetTenant()}
	for k, v := range n.GetLabels() {
		texts = append(texts, k, v)
	}
	for _, s := range append(texts, n.GetNetworks()...) {
		if len(s) > maxNameBytes || slices.Contains([]byte(s), 0) {
			return status.Errorf(status.Invalid, "VM %s has %q among its labels, groups or networks: at most %d bytes, without zero bytes", vm.Name, s, maxNameBytes)
		}
	}
	for volume, role := range vm.Roles {
		if !slices.Contains(vm.Disks, volume) || !slices.Contains([]string{"cdrom", "seed", "firmware", "tpm"}, role) {
			return status.Errorf(status.Invalid, "VM %s cannot have volume %.40q as its %.40q", vm.Name, volume, role)
		}
	}
	for _, volume := range vm.Boot {
		if volume != vm.Volume && !slices.Contains(vm.Disks, volume) && !(isBootDevice(volume) && FormatOf(a.kv) >= GuestFormat) {
			return status.Errorf(status.Invalid, "VM %s cannot boot from %.40q, which is not one of its disks", vm.Name, volume)
		}
	}
	if !slices.Contains([]string{"", "uefi", "uefi-secure"}, vm.Firmware) || vm.Display != "" && vm.Display != "vnc" || len(vm.Boot) > maxHandOver {
		return status.Errorf(status.Invalid, "VM %s cannot have firmware %.40q and display %.40q", vm.Name, vm.Firmware, vm.Display)
	}
	if n.GetDurationMs() < 0 {
		return status.Errorf(status.Invalid, "VM %s cannot have a duration of %d ms: use 0 for unknown", vm.Name, n.GetDurationMs())
	}
	return nil
}
