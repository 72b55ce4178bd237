package state

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Resources are thousandths of a processor, bytes of memory, bytes of local
// disk, and bytes a second of disk traffic.
type Resources [4]uint64

var resourceNames = [4]string{"thousandths of a processor", "bytes of memory", "bytes of disk", "bytes a second of disk traffic"}

// Capacity returns what a host has for VMs.
func Capacity(h *pb.Host) Resources {
	return Resources{uint64(h.GetCpus()) * 1000, h.GetMemoryBytes(), h.GetPromise().GetDiskBytes(), h.GetPromise().GetBandwidthBytes()}
}

// Percents returns the overcommit of each resource, in per cent.
func Percents(h *pb.Host) (out [4]uint32) {
	p := h.GetPromise()
	for i, v := range []uint32{p.GetCpuPercent(), p.GetMemoryPercent(), p.GetDiskPercent(), p.GetBandwidthPercent()} {
		if out[i] = v; v == 0 {
			out[i] = 100
		}
	}
	return out
}

// Limit is what VMs may have together: capacity × per cent.
func Limit(h *pb.Host) (out Resources) {
	pct := Percents(h)
	for i, c := range Capacity(h) {
		out[i] = c/100*uint64(pct[i]) + c%100*uint64(pct[i])/100
	}
	return out
}

// machineBytes is the memory that a machine takes beside its guest's: QEMU itself, its
// requests under way, translated code.
const machineBytes = 128 << 20

// weigh notes what a machine takes beside its guest when its VM comes to a host; from version
// 6 on.
func (a *apply) weigh(old, vm *pb.VM) {
	if bound(vm) && !bound(old) && vm.MemoryBytes > 0 && FormatOf(a.kv) >= 6 {
		vm.OverheadBytes = machineBytes
	}
}

// Need is what a VM asks for, wherever it is.
func Need(vm *pb.VM) Resources {
	return Resources{uint64(max(vm.GetCpus(), vm.GetMachineCpus())) * 1000, max(vm.GetMemoryBytes(), vm.GetMachineMemoryBytes()) + vm.GetOverheadBytes(), vm.GetNeeds().GetDiskBytes(), vm.GetNeeds().GetBandwidthBytes()}
}

// Takes is what a VM takes of its host now: nothing when it is stopped, and
// neither processors nor disk traffic while it waits for its turn.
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

// checkRoom refuses what the VM's hosts cannot take: it is asked when the VM
// comes to a host, and when it comes to take more there.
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
			return nil // the host was removed under it: stopping it must work
		}
		return status.Errorf(status.NotFound, "there is no host %q for VM %s: `cairn host ls` lists them", host, vm.Name)
	}
	if !stays {
		if why := a.unfit(vm, h); why != "" {
			return status.Errorf(status.Conflict, "VM %s cannot go to host %s: it %s", vm.Name, h.Name, why)
		}
	}
	return a.room(vm, h, takes, had)
}

// room sums up what a host's VMs take.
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
			return status.Errorf(status.NoSpace, "host %s has %d of %d %s free and VM %s asks for %d: stop a VM there, or choose another host",
				h.Name, free, limit, resourceNames[i], vm.Name, takes[i])
		}
	}
	return nil
}

// unfit says what but room keeps a VM from a host; "" if nothing does.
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
			return fmt.Sprintf("has %s=%q and not %q", l, got, n.Labels[l])
		}
	}
	for _, net := range n.GetNetworks() {
		if !slices.Contains(h.GetPromise().GetNetworks(), net) {
			return "does not reach storage network " + net
		}
	}
	for _, bridge := range Bridges(vm) {
		if !slices.Contains(h.GetPromise().GetBridges(), bridge) {
			return WithoutBridge(bridge)
		}
	}
	for _, k := range KeysOfDisks(a.kv, vm) {
		if h.Wraps[k] == "" {
			return "does not have key " + k + ", which its disks are encrypted with: put it into that host's configuration as a [[key]]"
		}
		if slices.Contains(h.WrongKeys, k) && VMByName(a.kv, vm.Name).GetHost() != h.Name {
			return "has a key " + k + " that is not the cluster's: `cairn status` says how to replace it safely"
		}
	}
	at := Label(h, n.GetDomain())
	if n.GetApart() != "" && a.inGroup(vm, n.Apart, at) {
		return fmt.Sprintf("is in %s, where a VM of group %s is, which this one must stay apart from", at, n.Apart)
	}
	if n.GetNear() != "" && a.inGroup(vm, n.Near, "") && !a.inGroup(vm, n.Near, at) {
		return fmt.Sprintf("is in %s, where no VM of group %s is, which this one must be near", at, n.Near)
	}
	return ""
}

func hostLabel(h *pb.Host, l string) string {
	if l == "host" {
		return h.Name
	}
	return h.Labels[l]
}

// inGroup reports whether another VM of a group is in a domain; "" is anywhere.
func (a *apply) inGroup(vm *pb.VM, group, at string) bool {
	return slices.ContainsFunc(indexed(a.kv, key(tInGroup, group, "\x00")), func(o *pb.VM) bool {
		return o.Name != vm.Name && (at == "" || Label(HostByName(a.kv, o.Host), vm.GetNeeds().GetDomain()) == at)
	})
}
