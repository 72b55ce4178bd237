// This file presents what a host can run.

package clusterops

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// HostPlatform is the JSON form of what a host has for its VMs.
type HostPlatform struct {
	_ struct{} `doc:"what a host can run"`

	Reported     bool     `json:"reported" doc:"false until the host has reported more than its bridges and keys"`
	Problem      string   `json:"problem,omitempty" doc:"why it can run no VM"`
	QEMU         string   `json:"qemu,omitempty" doc:"path of QEMU"`
	QEMUVersion  string   `json:"qemuVersion,omitempty" doc:"version of QEMU"`
	Accelerator  string   `json:"accelerator,omitempty" doc:"QEMU's accelerator, such as kvm"`
	MachineTypes []string `json:"machineTypes,omitempty" doc:"machine types, newest first"`
	CPUModels    []string `json:"cpuModels,omitempty" doc:"CPU models, best first"`
	CPUVendor    string   `json:"cpuVendor,omitempty" doc:"the vendor of its CPU"`
	CPUFlags     []string `json:"cpuFlags,omitempty" doc:"the CPU features that it can give a guest"`
	Firmware     []string `json:"firmware,omitempty" doc:"firmware besides the BIOS"`
	TPM          bool     `json:"tpm" doc:"whether it has swtpm"`
	Bridges      []string `json:"bridges,omitempty" doc:"its bridges"`
	NAT          bool     `json:"nat" doc:"whether it can give guests NAT"`
	Keys         []string `json:"keys,omitempty" doc:"encryption keys that it can use"`
}

func viewPlatform(h *pb.Host) HostPlatform {
	p := h.GetPlatform()
	bridges := h.GetPromise().GetBridges()
	return HostPlatform{Reported: p != nil, Problem: p.GetProblem(), QEMU: p.GetQemuPath(), QEMUVersion: p.GetQemuVersion(), Accelerator: p.GetAccelerator(),
		MachineTypes: p.GetMachineTypes(), CPUModels: p.GetCpuModels(), CPUVendor: cpuspec.Vendor(p.GetHostCpu()), CPUFlags: strings.Fields(p.GetCpuFlags()), Firmware: p.GetFirmware(), TPM: p.GetTpm(),
		Bridges: slices.DeleteFunc(slices.Clone(bridges), func(b string) bool { return b == state.UserMode }), NAT: slices.Contains(bridges, state.UserMode),
		Keys: slices.DeleteFunc(slices.Sorted(maps.Keys(h.Wraps)), func(k string) bool { return slices.Contains(h.WrongKeys, k) })}
}

// Rows formats the platform as table rows.
func (p HostPlatform) Rows() (rows [][]string) {
	switch {
	case !p.Reported:
		rows = [][]string{{"QEMU", "unknown: the host has not reported it"}}
	case p.Problem != "":
		rows = [][]string{{"QEMU", "cannot run VMs: " + p.Problem}}
	default:
		firmware := strings.Join(append([]string{"bios"}, p.Firmware...), " ")
		for _, kind := range []string{platform.UEFI, platform.SecureUEFI} {
			if !slices.Contains(p.Firmware, kind) {
				firmware += "; lacks " + kind
			}
		}
		rows = [][]string{{"QEMU", fmt.Sprintf("%s with %s, at %s", p.QEMUVersion, p.Accelerator, p.QEMU)},
			{"machine types", firstOf(p.MachineTypes)}, {"CPU models", firstOf(p.CPUModels)}, {"firmware", firmware},
			{"TPM", map[bool]string{true: "swtpm", false: "lacks swtpm"}[p.TPM]}}
	}
	networks := slices.Clone(p.Bridges)
	if p.NAT {
		networks = append(networks, "(NAT)")
	}
	return append(rows, []string{"bridges", units.Dash(strings.Join(networks, " "))}, []string{"encryption keys", units.Dash(strings.Join(p.Keys, " "))})
}

// firstOf names the first of a list and counts the rest.
func firstOf(list []string) string {
	if len(list) < 2 {
		return cmp.Or(strings.Join(list, ""), "-")
	}
	return fmt.Sprintf("%s and %d more", list[0], len(list)-1)
}
