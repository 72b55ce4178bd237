// This file handles a start that has failed permanently on this host.

package keeper

import (
	"context"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// startFailed queues a VM for another host if the failure is this host's fault and not too many
// hosts have failed before. Otherwise it marks the VM as stopped, with every host's reason.
func (k *Keeper) startFailed(ctx context.Context, vm *pb.VM, why error) {
	failed := append(slices.Clone(vm.Queue.FailedStarts), state.FailedStart(k.cfg.Host, why))
	q, desired := &pb.VMQueue{Reason: state.DescribeFailedStarts(failed), FailedStarts: failed}, "stopped"
	if platform.IsFault(why) && len(failed) < state.MaxFailedStarts {
		q.Step, desired = state.StepQueued, "running"
	}
	k.bind(ctx, vm, "", desired, q)
}
