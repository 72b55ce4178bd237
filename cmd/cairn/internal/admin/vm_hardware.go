// This file changes and reports a VM's virtual hardware.

package admin

import (
	"cmp"
	"context"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// VMHardware is the JSON form of the hardware with which a VM starts. Its first start sets what is
// empty.
type VMHardware struct {
	MachineType string `json:"machineType,omitempty"`
	CPUModel    string `json:"cpuModel,omitempty"`
	UUID        string `json:"uuid"`
	Queues      uint32 `json:"queues,omitempty"` // of each virtio disk and NIC
}

func hardwareView(hw *pb.VMHardware) *VMHardware {
	if hw.GetUuid() == "" {
		return nil
	}
	return &VMHardware{MachineType: hw.MachineType, CPUModel: hw.CpuModel, UUID: hw.Uuid, Queues: hw.Queues}
}

func (w *VMHardware) rows() [][]string {
	if w == nil {
		return nil
	}
	queues := "-"
	if w.Queues > 0 {
		queues = fmt.Sprint(w.Queues)
	}
	return [][]string{{"machine type", units.Dash(w.MachineType)}, {"CPU model", units.Dash(w.CPUModel)}, {"queues", queues}, {"UUID", w.UUID}}
}

// hardwareOf returns a definition's hardware for a change.
func hardwareOf(vm *pb.VM) *pb.VMHardware {
	vm.Hardware = cmp.Or(vm.Hardware, &pb.VMHardware{})
	return vm.Hardware
}

// checkHardware refuses a choice of hardware, which may be nil, in a cluster that would ignore it.
func (s VMService) checkHardware(ctx context.Context, hw *pb.VMHardware) error {
	if hw == nil {
		return nil
	}
	for _, n := range s.Meta.Nodes(ctx) {
		if n.Leader && n.Format < state.HardwareFormat {
			return status.Errorf(status.Unsupported, "this cluster cannot store a VM's CPU model, machine type or queue count yet: upgrade every machine, then run `cairn upgrade finish`")
		}
	}
	return nil
}
