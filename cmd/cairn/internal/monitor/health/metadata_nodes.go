package health

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/meta/state"
)

// metaNodeHealth reports reachable metadata nodes that are slow or have not joined the cluster.
func metaNodeHealth(w *Cluster) (out []Finding) {
	for _, m := range w.Meta {
		if latency := time.Duration(m.WriteMs) * time.Millisecond; latency >= state.SlowWrite {
			out = append(out, Finding{Code: "meta-disk-slow", Source: "meta/" + m.Name, Severity: Warning,
				What:  fmt.Sprintf("metadata node %s has a slow disk: a write to %s takes %v", m.Name, m.Dir, latency.Round(100*time.Millisecond)),
				Means: "if a majority of the nodes has slow disks, commands and first writes to new chunks are slow",
				Next:  "check that disk and its other users; give the metadata a disk of its own, preferably an SSD"})
		}
		if m.MissingFile != "" {
			out = append(out, Finding{Code: "meta-files-gone", Source: "meta/" + m.Name, Severity: Critical,
				What:  fmt.Sprintf("metadata node %s cannot keep its state: %s was deleted or moved", m.Name, m.MissingFile),
				Means: "it still works, but loses its copy of the metadata when it stops",
				Next:  "run `cairn meta backup FILE` now; if a majority of the nodes has its files, restart this node, which copies their state, and replace it like a dead node if it does not rejoin; without that majority, restore the backup"})
		}
		if m.Tiebreaker && m.State == "leader" {
			out = append(out, Finding{Severity: Notice,
				What:  fmt.Sprintf("the tiebreaker %s leads the metadata nodes", m.Name),
				Means: "if this lasts, the two hosts cannot reach each other, or their metadata disks are slow",
				Next:  "check the network between the hosts; the leadership returns automatically"})
		}
		if m.State == "stalled" {
			out = append(out, Finding{Code: "meta-node-stalled", Source: "meta/" + m.Name, Severity: Warning,
				What:  fmt.Sprintf("metadata node %s has stepped aside: %s", m.Name, m.Detail),
				Means: "it does not count towards the quorum", Next: "for a disk, free space on it or repair it; for a limit, raise it; the node rejoins automatically"})
		}
		if m.State == "restored" {
			out = append(out, Finding{Code: "meta-node-restored", Source: "meta/" + m.Name, Severity: Warning,
				What:  fmt.Sprintf("metadata node %s was restored from a backup and has not joined the cluster", m.Name),
				Means: "it does not vote", Next: m.Detail})
		}
	}
	return out
}
