// This file checks a VM's resource needs and placement constraints against a host.

package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/quote"
	"github.com/cairnstore/cairn/proto/status"
)

// Resources holds amounts of CPU (in thousandths of a vCPU), memory, local disk space, and disk
// throughput (in bytes per second).
type Resources [4]uint64

var resourceNames = [4]string{"thousandths of a vCPU", "of memory", "of disk", "of disk throughput"}

// formatResource formats an amount of the resource with index i.
func formatResource(i int, n uint64) string {
	return [4]string{fmt.Sprint(n), ids.FormatSize(n), ids.FormatSize(n), ids.FormatSize(n) + "/s"}[i]
}

// Capacity returns the resources that a host offers to VMs.
func Capacity(h *pb.Host) Resources {
	return Resources{uint64(h.GetCpus()) * 1000, h.GetMemoryBytes(), h.GetPromise().GetDiskBytes(), h.GetPromise().GetBandwidthBytes()}
}

// Percents returns the overcommit ratio of each resource, in percent.
func Percents(h *pb.Host) (out [4]uint32) {
	p := h.GetPromise()
	for i, v := range []uint32{p.GetCpuPercent(), p.GetMemoryPercent(), p.GetDiskPercent(), p.GetBandwidthPercent()} {
		if out[i] = v; v == 0 {
			out[i] = 100
		}
	}
	return out
}

// Limit returns the total that a host's VMs may use: capacity × overcommit ratio.
func Limit(h *pb.Host) (out Resources) {
	pct := Percents(h)
	for i, c := range Capacity(h) {
		out[i] = c/100*uint64(pct[i]) + c%100*uint64(pct[i])/100
	}
	return out
}

// machineBytes is the memory of QEMU itself, its requests in flight, and translated code.
const machineBytes = 128 << 20

// Overhead returns the host memory that a VM needs in addition to its guest's, as the state version in use counts it.
func Overhead(kv KV, vm *pb.VM) uint64 {
	switch version := FormatOf(kv); {
	case vm.MemoryBytes == 0 || version < 6:
		return 0
	case version < supervisionFormat:
		return machineBytes
	}
	return machineBytes + vm.MemoryBytes/256 // QEMU's page tables and KVM's each take 8 bytes for 4 KiB
}

// setOverhead records a VM's memory overhead when it is bound to a host, or its memory grows.
func (a *apply) setOverhead(old, vm *pb.VM) {
	_, had := Counted(old)
	grows := vm.MemoryBytes > had && FormatOf(a.kv) >= supervisionFormat
	if n := Overhead(a.kv, vm); bound(vm) && (!bound(old) || grows) && n > 0 {
		vm.OverheadBytes = n
	}
}

// Need returns the resources that a VM requests, on any host.
func Need(vm *pb.VM) Resources {
	return Resources{uint64(max(vm.GetCpus(), vm.GetMachineCpus())) * 1000, max(vm.GetMemoryBytes(), vm.GetMachineMemoryBytes()) + vm.GetOverheadBytes(), vm.GetNeeds().GetDiskBytes(), vm.GetNeeds().GetBandwidthBytes()}
}

// Takes returns the resources that a VM uses on its host now: none when it is stopped, and no CPU
// or disk throughput while it waits for its time slice.
func Takes(vm *pb.VM) Resources {
	n := Need(vm)
	switch {
	case !bound(vm):
		return Resources{}
	case vm.GetQueue().GetSliced():
		n[0], n[3] = 0, 0
	}
	return n
}

// checkRoom refuses a VM that does not fit on its hosts. It runs when a VM is bound to a host and
// when its needs grow.
func (a *apply) checkRoom(old, vm *pb.VM) error {
	if !bound(vm) {
		return nil
	}
	if err := a.checkRoomOn(old, vm, vm.Host); err != nil {
		return err
	}
	if second := SecondHost(vm); second != "" {
		return a.checkRoomOn(old, vm, second)
	}
	return nil
}

func (a *apply) checkRoomOn(old, vm *pb.VM, host string) error {
	takes, had := Takes(vm), Resources{}
	stays := bound(old) && HasMachine(old, host)
	if stays {
		had = Takes(old)
	}
	h := HostByName(a.kv, host)
	if h == nil {
		if stays {
			return nil // the VM's host was removed; stopping the VM must still work
		}
		return status.Errorf(status.NotFound, "there is no host %q for VM %s: `cairn host ls` lists them", host, vm.Name)
	}
	if UsesVhostUser(vm) && FormatOf(a.kv) >= TransportsFormat && !(stays && UsesVhostUser(old)) && !HasFeature(h, FeatureVhostUser) {
		return status.Errorf(status.Unsupported, "VM %s cannot run on host %s: the host %s", vm.Name, h.Name, WithoutVhostUser)
	}
	if NeedsGuestDevices(vm) && FormatOf(a.kv) >= GuestFormat && !(stays && NeedsGuestDevices(old)) && !HasFeature(h, FeatureGuestDevices) {
		return status.Errorf(status.Unsupported, "VM %s cannot run on host %s: the host %s", vm.Name, h.Name, WithoutGuestDevices)
	}
	if err := a.checkNICHost(vm, h, stays); err != nil {
		return err
	}
	if !stays {
		if err := a.checkHardwareHost(vm, h); err != nil {
			return err
		}
		if why := a.unfit(vm, h); why != "" {
			return status.Errorf(status.Conflict, "VM %s cannot run on host %s: the host %s", vm.Name, h.Name, why)
		}
	}
	return a.room(vm, h, takes, had)
}

// room checks that a VM fits on a host together with the host's other VMs.
func (a *apply) room(vm *pb.VM, h *pb.Host, takes, had Resources) error {
	more := false
	for i := range takes {
		more = more || takes[i] > had[i]
	}
	if !more {
		return nil
	}
	var used Resources
	for _, other := range VMsOn(a.kv, h.Name) {
		if other.Name == vm.Name {
			continue
		}
		for i, n := range Takes(other) {
			used[i] += n
		}
	}
	for i, limit := range Limit(h) {
		if free := limit - min(limit, used[i]); takes[i] > free && takes[i] > had[i] {
			return status.Errorf(status.NoSpace, "host %s has %s of %s %s free and VM %s needs %s: stop a VM there, or choose another host",
				h.Name, formatResource(i, free), formatResource(i, limit), resourceNames[i], vm.Name, formatResource(i, takes[i]))
		}
	}
	return nil
}

// unfit returns the reason, other than capacity, why a VM cannot run on a host, or "".
func (a *apply) unfit(vm *pb.VM, h *pb.Host) string {
	n := vm.GetNeeds()
	switch {
	case h.Drained:
		return "is drained"
	case Away(h):
		return "is in maintenance"
	}
	for _, l := range slices.Sorted(maps.Keys(n.GetLabels())) {
		if got := hostLabel(h, l); got != n.Labels[l] {
			return quote.Sprintf("has %s=%q and not %q", l, got, n.Labels[l])
		}
	}
	for _, net := range n.GetNetworks() {
		if !slices.Contains(h.GetPromise().GetNetworks(), net) {
			return "is not connected to storage network " + net
		}
	}
	for _, bridge := range Bridges(vm) {
		if !slices.Contains(h.GetPromise().GetBridges(), bridge) && FormatOf(a.kv) >= 6 {
			return WithoutBridge(bridge)
		}
	}
	for _, k := range KeysOfDisks(a.kv, vm) {
		if h.Wraps[k] == "" {
			return "does not have key " + k + ", which the VM's disks are encrypted with: add it to that host's configuration as a [[key]]"
		}
		if slices.Contains(h.WrongKeys, k) && VMByName(a.kv, vm.Name).GetHost() != h.Name {
			return "has a key " + k + " that is not the cluster's: `cairn status` explains how to replace it safely"
		}
	}
	at := Label(h, n.GetDomain())
	if n.GetApart() != "" && a.inGroup(vm, n.Apart, at) {
		return fmt.Sprintf("is in %s, which has a VM of group %s that this VM must stay apart from", at, n.Apart)
	}
	if n.GetNear() != "" && a.inGroup(vm, n.Near, "") && !a.inGroup(vm, n.Near, at) {
		return fmt.Sprintf("is in %s, which has no VM of group %s that this VM must be near", at, n.Near)
	}
	return ""
}

func hostLabel(h *pb.Host, l string) string {
	if l == "host" {
		return h.Name
	}
	return h.Labels[l]
}

// inGroup reports whether another VM of a group is in the failure domain at, or anywhere if at is
// "".
func (a *apply) inGroup(vm *pb.VM, group, at string) bool {
	return slices.ContainsFunc(indexed(a.kv, key(tInGroup, group, "\x00")), func(o *pb.VM) bool {
		return o.Name != vm.Name && (at == "" || Label(HostByName(a.kv, o.Host), vm.GetNeeds().GetDomain()) == at)
	})
}
