// This file records the device addresses of machines with an earlier release's layout in their VMs'
// definitions, so that their guests find the same addresses after the next start.

package host

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// observeEvery is the interval between checks of such machines. Their VMs have no hardware until
// `cairn upgrade finish`, of which a host is not told.
const observeEvery = 5 * time.Second

// observeHardware runs until ctx ends.
func (h *Host) observeHardware(ctx context.Context) {
	for linux.Sleep(ctx, observeEvery) == nil {
		for _, name := range h.vms.WithLegacyLayout() {
			h.recordHardware(ctx, name)
		}
	}
}

// recordHardware updates one VM's definition, if that is needed. It is also called before a stop,
// so that a quick restart does not lose an address. The next check repeats an attempt that fails.
func (h *Host) recordHardware(ctx context.Context, name string) {
	ctx, cancel := context.WithTimeout(ctx, observeEvery)
	defer cancel()
	if err := h.tryRecordHardware(ctx, name); err != nil && !errors.Is(err, status.Conflict) && !errors.Is(err, status.NotFound) {
		h.log.Debug("cannot record the device addresses of a VM", "vm", name, "err", err)
	}
}

func (h *Host) tryRecordHardware(ctx context.Context, name string) error {
	if !slices.Contains(h.vms.WithLegacyLayout(), name) {
		return nil
	}
	// The definition is read first: its revision then proves that the machine is still the VM's.
	vm, err := (&control{h: h}).vm(ctx, name)
	if err != nil || vm.GetHardware().GetUuid() == "" || vm.Host != h.cfg.Name || vm.GetQueue().GetStep() != "" {
		return err
	}
	observed, err := h.vms.Observe(ctx, name)
	if err != nil || observed == nil || proto.Equal(state.WithObserved(vm, observed), vm.Hardware) {
		return err
	}
	bind := &pb.BindVM{Vm: name, Revision: vm.Revision, Host: vm.Host, Desired: vm.Desired, Queue: vm.Queue, Observed: observed}
	_, err = h.meta.Do(ctx, &pb.Command{Op: &pb.Command_BindVm{BindVm: bind}})
	return err
}
