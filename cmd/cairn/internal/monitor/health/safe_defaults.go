// This file finds the safe defaults that a cluster lacks, usually because it began with a release
// that did not have them.

package health

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/cpuspec"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// SafeDefaults names the protections that a new cluster has.
var SafeDefaults = []string{"authentication", "undelete-period", "fencing", "cpu-mitigations"}

// MissingDefault is a protection that a cluster lacks.
type MissingDefault struct {
	Name   string // one of SafeDefaults
	What   string
	Remedy string
}

// MissingDefaults returns what the cluster lacks of SafeDefaults.
func (w *Cluster) MissingDefaults(undeleteSeconds int64) (out []MissingDefault) {
	if w.Open {
		out = append(out, MissingDefault{Name: "authentication", What: "the cluster accepts connections without a credential",
			Remedy: "run `cairn secure`, create credentials for your users, and run `cairn secure --require`"})
	}
	if undeleteSeconds == 0 {
		out = append(out, MissingDefault{Name: "undelete-period", What: "users can destroy volumes at once",
			Remedy: "run `cairn volume retention --minimum 1d`"})
	}
	if len(w.Unguarded) > 0 && len(w.Hosts) > 1 {
		out = append(out, MissingDefault{Name: "fencing", What: "a VM of these hosts can run twice after a failover: " + units.Some(w.Unguarded),
			Remedy: "set `guard` in each host.toml, start `cairn-guard`, and restart the host"})
	}
	if vms := w.unmitigatedVMs(); len(vms) > 0 {
		out = append(out, MissingDefault{Name: "cpu-mitigations", What: "the CPUs of these VMs lack the mitigation flags: " + units.Some(vms),
			Remedy: fmt.Sprintf("run `cairn vm set %s --cpu default` for each, which applies at its next start", vms[0])})
	}
	return out
}

// unmitigatedVMs returns the VMs that have a bare CPU model, although a host could give them flags.
func (w *Cluster) unmitigatedVMs() (names []string) {
	if !slices.ContainsFunc(w.Hosts, func(h Host) bool { return cpuspec.HasKVM(h.platform) && h.platform.CpuFlags != "" }) {
		return nil
	}
	bare := func(hw *pb.VMHardware) bool {
		return hw.GetCpuModel() != "" && hw.CpuModel != state.HostCPU && hw.CpuVendor == "" && len(hw.CpuFlags) == 0
	}
	for _, vm := range w.VMs {
		if bare(vm.Hardware) {
			names = append(names, vm.Name)
		}
	}
	return names
}
