// This file compares a running machine's virtual hardware with its VM's definition.

package agent

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// pendingHardware describes the hardware in a definition that a running machine does not have.
func pendingHardware(ctx context.Context, m *machine.Machine, hw *pb.VMHardware) (later []string, err error) {
	if hw == nil {
		return nil, nil
	}
	l, err := m.Layout(ctx)
	if err != nil {
		return nil, err
	}
	if hw.MachineType != "" && hw.MachineType != l.MachineType {
		later = append(later, "machine type "+hw.MachineType)
	}
	if hw.CpuModel != "" && hw.CpuModel != cmp.Or(l.CPUModel, state.HostCPU) {
		later = append(later, "CPU model "+hw.CpuModel)
	}
	if hw.Queues != 0 && int(hw.Queues) != l.Queues {
		later = append(later, fmt.Sprintf("%d queues for each device", hw.Queues))
	}
	return later, nil
}

// WithLegacyLayout returns the names of the running machines whose addresses do not come from their
// VMs' definitions.
func (a *Agent) WithLegacyLayout() (names []string) {
	for _, e := range a.running() {
		if e.m.Spec().Layout.Observable() && !e.m.Arriving() {
			names = append(names, e.name)
		}
	}
	return names
}

// Observe returns the hardware that the guest of such a machine has, or nil for any other machine.
func (a *Agent) Observe(ctx context.Context, name string) (*pb.VMHardware, error) {
	e, err := a.find(ctx, name)
	if err != nil {
		return nil, err
	}
	return e.m.Observe(ctx)
}
