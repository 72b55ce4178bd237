// This file ends the machines that the metadata does not count.

package keeper

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// unwanted ends the machine of a VM that was stopped, removed or moved elsewhere, and restarts one
// that is larger than what its VM holds. The heartbeat reply that names the VM may be outdated, so
// it asks the metadata again, and does nothing without an answer.
func (k *Keeper) unwanted(ctx context.Context, name string) {
	m := k.cfg.Report(name)
	rep, err := k.cfg.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	var vm *pb.VM
	if err == nil && len(rep.Vms) == 1 {
		vm = rep.Vms[0]
	} else if !errors.Is(err, status.NotFound) {
		return // the next heartbeat retries
	}
	ours := state.HasMachine(vm, k.cfg.Host)
	if ours && !state.Oversized(vm, m) || m == nil || k.cfg.Report(name).GetPid() != m.Pid { // the answer does not apply to a newer machine
		return
	}
	why := "it no longer belongs to this host"
	if ours {
		why = "it ran with more vCPUs or memory than its tenant's quota counted"
	}
	k.cfg.Log.Warn("stopping a VM", "vm", name, "why", why)
	switch err := k.cfg.Machines.Stop(ctx, name, true); {
	case err != nil && !errors.Is(err, status.NotFound):
		k.cfg.Log.Error("cannot stop a VM", "vm", name, "why", why, "err", err)
	case ours && vm.Desired == "running":
		k.bind(ctx, vm, vm.Host, "running", &pb.VMQueue{Step: state.StepStarting, Reason: "restarted: " + why})
	case ours:
		k.bind(ctx, vm, "", "stopped", &pb.VMQueue{Reason: "stopped: " + why})
	}
}
