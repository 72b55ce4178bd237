// This file reports VMs and metadata nodes that have more privileges than they should.

package health

import (
	"fmt"
	"strings"
)

// isolationFindings reports what a host's VMs lack of their isolation.
func (h *Host) isolationFindings() (out []Finding) {
	const remedy = "run the host daemon as root, or allow its user to create user namespaces"
	switch {
	case h.VMsRefused:
		out = append(out, Finding{Code: "vm-isolation-unavailable", Severity: Warning, What: fmt.Sprintf("host %s starts no VMs, because it cannot isolate them: %s", h.Name, h.VMsOpen),
			Means: "VMs cannot start there, migrate there or fail over to it", Next: remedy + "; for trusted guests only, set `require_vm_isolation = false` in its configuration and restart it"})
	case h.VMsOpen != "":
		out = append(out, Finding{Severity: Notice, What: fmt.Sprintf("VMs are not isolated from host %s: %s", h.Name, h.VMsOpen),
			Means: "a guest that escapes from QEMU gets the privileges of the cairn daemon", Next: remedy + "; VMs are isolated from their next start"})
	}
	if h.VMsUnlimited != "" {
		out = append(out, Finding{Severity: Info, What: fmt.Sprintf("VMs on host %s run without memory and process limits: %s", h.Name, strings.ReplaceAll(h.VMsUnlimited, "\n", "; ")),
			Means: "a faulty or compromised QEMU can exhaust the machine", Next: "run the host daemon as root, under systemd or with writable cgroups"})
	}
	return out
}

// privilegeHealth reports the metadata nodes that could not drop the privileges of root.
func privilegeHealth(w *Cluster) (out []Finding) {
	for _, m := range w.Meta {
		if m.RunsAsRoot != "" {
			out = append(out, Finding{Severity: Info, What: fmt.Sprintf("metadata node %s runs as root: %s", m.Name, m.RunsAsRoot),
				Means: "a defect in the node or its console would expose the whole machine", Next: "remove the cause, and restart the node"})
		}
	}
	return out
}
