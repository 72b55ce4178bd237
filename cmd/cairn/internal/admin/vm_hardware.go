// This file changes and reports a VM's virtual hardware.

package admin

import (
	"cmp"
	"fmt"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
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
