package health

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
)

// auditHealth reports audit logs that lose lines or keep them for less time than configured.
func auditHealth(w *Cluster) (out []Finding) {
	add := func(daemon, name, source string, troubles []*pb.AuditTrouble) {
		for _, t := range troubles {
			out = append(out, Finding{Code: "audit-log", Source: source, Severity: Warning, What: fmt.Sprintf("audit log of %s %s: %s", daemon, name, t.Problem),
				Means: "it may not be possible to trace who did what", Next: t.Advice})
		}
	}
	for _, m := range w.Meta {
		add("metadata node", m.Name, "meta/"+m.Name, m.AuditTroubles)
	}
	for _, h := range w.Hosts {
		add("host", h.Name, "hosts/"+h.Name, h.AuditTroubles)
	}
	return out
}
