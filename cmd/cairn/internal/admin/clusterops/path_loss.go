// This file finds packet loss in the hosts' network reports.

package clusterops

import (
	"fmt"
	"maps"
	"slices"
)

// minLossPercent is the least loss that is reported. TCP causes some itself when it fills a link.
const minLossPercent = 2

// packetLosses describes the paths that keep losing packets.
func (w *Network) packetLosses() (out []string) {
	pairs, worst := map[string][]hostPair{}, map[string]int{} // by the path's name
	for _, r := range w.Hosts {
		for _, p := range r.Paths {
			if to := w.Names[p.Peer]; to != "" && p.Alive && p.LossPercent >= minLossPercent {
				worst[p.Name] = max(worst[p.Name], p.LossPercent)
				if pair := pairOf(r.Host, to); !slices.Contains(pairs[p.Name], pair) {
					pairs[p.Name] = append(pairs[p.Name], pair)
				}
			}
		}
	}
	for _, path := range slices.Sorted(maps.Keys(pairs)) {
		where := describePairs(pairs[path])
		if path != "stable" {
			where += " over " + path
		}
		out = append(out, fmt.Sprintf("packet loss %s: up to %d %% of the packets are retransmitted", where, worst[path]))
	}
	return out
}
