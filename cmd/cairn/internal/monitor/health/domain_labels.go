// This file reports hosts whose failure domain is unknown.

package health

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// Unlabelled returns the hosts that can hold replicas, but lack the label of a failure domain.
func Unlabelled(hosts []Host, domain string) (names []string) {
	if domain == "" || domain == "host" {
		return nil
	}
	for _, h := range hosts {
		if h.Labels[domain] == "" && !h.Drained && slices.ContainsFunc(h.Stores, func(s Store) bool { return !s.Retired }) {
			names = append(names, h.Name)
		}
	}
	return names
}

// labelHealth reports volumes that rely on a label which some hosts lack.
func labelHealth(w *Cluster) (out []Finding) {
	for _, domain := range []string{"rack", "zone"} {
		var volumes []string
		for _, v := range w.Volumes {
			if v.Domain == domain && v.Replicas > 1 {
				volumes = append(volumes, v.Name)
			}
		}
		if hosts := Unlabelled(w.Hosts, domain); len(hosts) > 0 && len(volumes) > 0 {
			out = append(out, Finding{Code: "domain-unknown", Affected: hosts, Severity: Warning, What: fmt.Sprintf("the %s of these hosts is unknown: %s", domain, units.Some(hosts)),
				Means: fmt.Sprintf("each counts as a %[1]s of its own, so one %[1]s may hold several replicas of %s", domain, units.Some(volumes)),
				Next:  fmt.Sprintf("set %s under [labels] in host.toml on each of them, and restart cairn-host there, one host at a time", domain)})
		}
	}
	return out
}
