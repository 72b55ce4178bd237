// This file exports a VM's virtual hardware to a domain.

package libvirt

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// versionedModel matches CPU models such as Skylake-Server-v4, which libvirt knows from 10.10 on.
var versionedModel = lazy.Regexp(`-v[0-9]+$`)

const versionedModelsSince Version = 10_010_000

// hardwareXML returns a domain's UUID and CPU elements, and the hardware that the domain lacks.
func hardwareXML(hw *pb.VMHardware, v Version) (text string, lacks []string) {
	cpu := "<cpu mode='host-model'/>"
	if hw.GetUuid() == "" {
		return "  " + cpu, nil
	}
	switch model := hw.CpuModel; {
	case model == "":
	case model == state.HostCPU:
		cpu = "<cpu mode='host-passthrough'/>"
	case versionedModel().MatchString(model) && v < versionedModelsSince:
		lacks = append(lacks, "its CPU model "+model)
	default:
		cpu = fmt.Sprintf("<cpu mode='custom' match='exact'><model fallback='forbid'>%s</model></cpu>", attribute(model))
	}
	if len(hw.CpuFlags) > 0 {
		lacks = append(lacks, "its CPU flags "+strings.Join(hw.CpuFlags, " "))
	}
	return fmt.Sprintf("  <uuid>%s</uuid>\n  %s", attribute(hw.Uuid), cpu), append(lacks, "the PCI addresses and queue counts of its devices")
}
