// This file starts a VM on the host that the scheduler chooses, and on the next if that one fails.

package vmops

import (
	"context"
	"errors"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// startAnywhere starts a stopped VM on the scheduler's choice. If no host has capacity, the VM is
// queued, unless noWait is set.
func (s VMService) startAnywhere(ctx context.Context, vm *pb.VM, noWait bool) error {
	ask := &pb.PlaceVM{Vm: vm.Name}
	var failed []*pb.StartFailure
	var kind status.Kind // of the first failure
	giveUp := func(last error) error {
		if len(failed) == 0 {
			return last
		}
		return status.Errorf(kind, "VM %s was not started: %s; `cairn place explain %[1]s` shows the other hosts", vm.Name, state.DescribeFailedStarts(failed))
	}
	for conflicts := 0; conflicts < admin.MaxConflictRetries; {
		rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_PlaceVm{PlaceVm: ask}})
		// After a failure, only a short wait is worthwhile. The queue then tries the same hosts again.
		if k := status.Of(err); !noWait && (k == status.Unavailable || k == status.NoSpace && len(failed) == 0) {
			return s.startByQueue(ctx, vm.Name, err.Error())
		}
		if err != nil {
			return giveUp(err)
		}
		if slices.Contains(ask.ExceptHosts, rep.PlaceHost) { // a tenant's user cannot exclude hosts, but the queue does
			if noWait {
				return giveUp(nil)
			}
			return s.startByQueue(ctx, vm.Name, "the scheduler tries the other hosts")
		}
		if err = s.startOn(ctx, vm, rep.PlaceHost); state.IsOverVMQuota(err) {
			return err
		}
		s.Say("on %s: %s", rep.PlaceHost, rep.PlaceReason)
		switch {
		case err == nil:
			return nil
		case errors.Is(err, status.Conflict) && !platform.IsFault(err), errors.Is(err, status.NoSpace) && !platform.IsFault(err):
			conflicts++ // a concurrent change came first
		case len(failed) == 0 && !platform.IsFault(err):
			return err
		default:
			if len(failed) == 0 {
				kind = status.Of(err)
			}
			failed, ask.ExceptHosts = append(failed, state.FailedStart(rep.PlaceHost, err)), append(ask.ExceptHosts, rep.PlaceHost)
			if !platform.IsFault(err) || len(failed) == state.MaxFailedStarts {
				return giveUp(err)
			}
			s.Say("%s", state.DescribeFailedStarts(failed[len(failed)-1:]))
		}
		if vm, err = s.Get(ctx, vm.Name); err != nil {
			return err
		}
	}
	return status.Errorf(status.Conflict, "VM %s could not be placed after %d attempts because of concurrent changes: retry", ask.Vm, admin.MaxConflictRetries)
}

// startByQueue queues a VM, and waits a while for its start.
func (s VMService) startByQueue(ctx context.Context, name, why string) error {
	if err := s.setDesired(ctx, name, "running", "", &pb.VMQueue{Step: state.StepQueued, Reason: why}); err != nil {
		return err
	}
	s.Say("%s", why)
	return s.waitStart(ctx, name)
}
