// This file finds the QEMU processes that a host must end, because the metadata does not count them.

package leader

import (
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// inherited names the machines that a host already ran when it first reported to this term, and that
// the metadata has not confirmed since. If the metadata was ever restored, they may be newer than
// the backup. Every other machine was started on this metadata's word. nil: the host has not
// reported yet, so this holds for all its machines.
type inherited map[string]bool

// judgeMachines returns the machines that a host must end, and those that are still inherited.
func judgeMachines(kv state.KV, req *pb.RenewRequest, before inherited) (end []string, after inherited) {
	sizes := map[string]*pb.MachineReport{}
	for _, m := range req.GetMachineReports().GetMachines() {
		sizes[m.Vm] = m
	}
	restored := len(req.Machines) > 0 && state.EverRestored(kv)
	after = inherited{}
	for _, name := range req.Machines {
		vm := state.VMByName(kv, name)
		doubtful := restored && (before == nil || before[name])
		var ends, confirmed bool
		switch {
		case vm == nil:
			ends = !doubtful || state.RemovedByTask(kv, name)
		case doubtful && hasClosedDisk(kv, vm): // the administrator has not accepted the backup yet
		case !state.HasMachine(vm, req.Host):
			ends = true
		case state.Oversized(vm, sizes[name]):
			ends = !doubtful && state.HasVMQuota(kv, vm)
		default:
			confirmed = vm.GetQueue().GetStep() == ""
		}
		if ends {
			end = append(end, name)
		}
		if doubtful && !confirmed {
			after[name] = true
		}
	}
	if req.MachineReports == nil { // the list may be incomplete
		return end, before
	}
	return end, after
}

func hasClosedDisk(kv state.KV, vm *pb.VM) bool {
	return slices.ContainsFunc(state.VolumesOf(vm), func(disk string) bool { return state.VolumeByName(kv, disk).GetRestoredUnixNs() != 0 })
}
