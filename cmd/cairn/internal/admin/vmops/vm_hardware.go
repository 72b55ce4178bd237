// This file changes and reports a VM's virtual hardware.

package vmops

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/proto/pb"
)

// VMHardware is the JSON form of the hardware with which a VM starts. Its first start sets what is
// empty.
type VMHardware struct {
	_ struct{} `doc:"the virtual hardware that a VM keeps for life"`

	MachineType string `json:"machineType,omitempty" doc:"its QEMU machine type"`
	CPUModel    string `json:"cpuModel,omitempty" doc:"its CPU model"`
	CPUVendor   string `json:"cpuVendor,omitempty" doc:"the vendor of the hosts on which it can run; empty for any"`
	CPUFlags    string `json:"cpuFlags,omitempty" doc:"changes to the model, such as +ssbd,-hle"`
	UUID        string `json:"uuid" doc:"its UUID"`
	Queues      uint32 `json:"queues,omitempty" doc:"number of queues of each virtio disk and NIC"`
}

func hardwareView(hw *pb.VMHardware) *VMHardware {
	if hw.GetUuid() == "" {
		return nil
	}
	return &VMHardware{MachineType: hw.MachineType, CPUModel: hw.CpuModel, CPUVendor: hw.CpuVendor, CPUFlags: strings.Join(hw.CpuFlags, ","), UUID: hw.Uuid, Queues: hw.Queues}
}

func (w *VMHardware) rows() [][]string {
	if w == nil {
		return nil
	}
	queues := "-"
	if w.Queues > 0 {
		queues = fmt.Sprint(w.Queues)
	}
	rows := [][]string{{"machine type", units.Dash(w.MachineType)}, {"CPU model", units.Dash(w.CPUModel)}, {"CPU vendor", w.CPUVendor},
		{"CPU flags", w.CPUFlags}, {"queues", queues}, {"UUID", w.UUID}}
	return slices.DeleteFunc(rows, func(row []string) bool { return row[1] == "" })
}

// setCPU replaces the CPU by a user's choice: a model, optionally followed by flags.
func setCPU(hw *pb.VMHardware, choice string) {
	hw.CpuModel, hw.CpuFlags = cpuspec.Split(choice)
	hw.CpuVendor = ""
}

// hardwareOf returns a definition's hardware for a change.
func hardwareOf(vm *pb.VM) *pb.VMHardware {
	vm.Hardware = cmp.Or(vm.Hardware, &pb.VMHardware{})
	return vm.Hardware
}
