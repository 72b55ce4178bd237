package health

import (
	"cmp"
	"slices"
	"time"
)

// Without describes the effect of losing a host on one volume.
type Without struct {
	Volume string `json:"volume"`
	Left   int    `json:"copiesLeft"` // the minimum over its chunks
	Served bool   `json:"attachedThere"`
}

// Without returns the volumes that the loss of a host would affect, those with the fewest remaining
// replicas first. It assumes the worst chunk; in a volume that spans many stores, most chunks keep
// more replicas.
func (w *Cluster) Without(host string, now time.Time) []Without {
	away, out := w.offlineStores(now), []Without{}
	for _, v := range w.Volumes {
		missing, here := 0, false
		for _, m := range v.Members {
			a, gone := away[m.Store]
			here = here || m.Host == host
			if m.Host == host || !m.InSync || gone && !a.serves() {
				missing++
			}
		}
		left := max(0, min(int(v.Replicas), len(v.Members))-missing)
		if len(v.Members) == 0 { // nothing was written, so nothing can be lost
			left = int(v.Replicas)
		}
		if served := v.Holder == host; here || served {
			out = append(out, Without{v.Name, left, served})
		}
	}
	slices.SortStableFunc(out, func(a, b Without) int { return cmp.Compare(a.Left, b.Left) })
	return out
}
