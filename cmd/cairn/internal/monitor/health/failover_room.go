// This file reports VMs for which the other hosts have no room.

package health

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// failoverRoomHealth leaves out the VMs that only their own host can run, whatever is free elsewhere.
func failoverRoomHealth(w *Cluster) []Finding {
	var hosts, vms []string
	for _, s := range w.Stranded {
		if s.LacksRoom {
			hosts, vms = append(hosts, s.Host), append(vms, s.Vm)
		}
	}
	if len(vms) == 0 {
		return nil
	}
	f := Finding{Code: "no-room-for-failover", Severity: Warning, What: "the other hosts have no room for these VMs to fail over: " + units.Some(slices.Compact(slices.Sorted(slices.Values(vms)))),
		Means: "some of them stay off if one of these hosts fails: " + units.Some(slices.Compact(hosts)),
		Next:  fmt.Sprintf("`cairn host show %s --if-lost` says what is short; add a host, or stop or shrink a VM", hosts[0])}
	if slices.ContainsFunc(w.Hosts, func(h Host) bool { return h.Away != "" }) { // the spare room is in use as intended
		f.Severity = Notice
	}
	return []Finding{f}
}

// Assign adds up what the VMs take on each host, including those that are migrating to it.
func Assign(hosts []Host, vms []*pb.VM) {
	taken := map[string]state.Resources{}
	for _, vm := range vms {
		for _, host := range []string{vm.Host, state.SecondHost(vm)} {
			sum := taken[host]
			for k, n := range state.Takes(vm) {
				sum[k] += n
			}
			taken[host] = sum
		}
	}
	for i, h := range hosts {
		hosts[i].AssignedCPUs, hosts[i].AssignedMemory = taken[h.Name][0]/1000, taken[h.Name][1]
	}
}
