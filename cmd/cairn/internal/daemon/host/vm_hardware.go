// This file records the device addresses of machines with an earlier release's layout in their VMs'
// definitions, so that their guests find the same addresses after the next start.

package host

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// observeEvery is the interval between looks at such machines, which cost nothing while neither a
// machine nor its VM changes. `cairn upgrade finish` changes every VM, by giving it hardware.
const observeEvery = 5 * time.Second

// hardwareChecks remembers the machines whose VMs need no update. It is safe for concurrent use.
type hardwareChecks struct {
	done sync.Map // from a VM's name to its machine's value in agent.WithLegacyLayout
}

// changed notes that a VM's definition has changed, or with "" that any may have.
func (c *hardwareChecks) changed(name string) {
	if name == "" {
		c.done.Clear()
	}
	c.done.Delete(name)
}

// run calls check for each machine that has changed, or whose VM has, since check last succeeded.
func (c *hardwareChecks) run(machines map[string]string, check func(name string) bool) {
	for name, is := range machines {
		// It is stored first, so that a change during the check is not lost.
		if was, _ := c.done.Swap(name, is); was != is && !check(name) {
			c.done.Delete(name)
		}
	}
}

// observeHardware runs until ctx ends.
func (h *Host) observeHardware(ctx context.Context) {
	for linux.Sleep(ctx, observeEvery) == nil {
		h.hardwareChecks.run(h.vms.WithLegacyLayout(), func(name string) bool { return h.recordHardware(ctx, name) })
	}
}

// recordHardware updates one VM's definition, if that is needed, and returns false if it has to be
// repeated. It is also called before a stop, so that a quick restart does not lose an address.
func (h *Host) recordHardware(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, observeEvery)
	defer cancel()
	err := h.tryRecordHardware(ctx, name)
	if err == nil || errors.Is(err, status.NotFound) {
		return true
	}
	h.log.Debug("cannot record the device addresses of a VM yet", "vm", name, "err", err)
	return false
}

func (h *Host) tryRecordHardware(ctx context.Context, name string) error {
	if h.vms.WithLegacyLayout()[name] == "" {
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
