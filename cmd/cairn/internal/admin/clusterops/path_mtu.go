// This file finds MTU mismatches and unmeasured paths in the hosts' network reports.

package clusterops

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/netplane/link"
)

// hostPair is two hosts' names, in order.
type hostPair [2]string

func pairOf(a, b string) hostPair { return hostPair{min(a, b), max(a, b)} }

// Unmeasured lists the pairs of hosts between which no probe passes, except for hosts in maintenance.
func (w *Network) Unmeasured() (pairs []string) {
	measured := map[hostPair]bool{}
	for _, r := range w.Reach {
		if r.Alive {
			measured[pairOf(r.From, r.To)] = true
		}
	}
	for i, a := range w.Hosts {
		for _, b := range w.Hosts[i+1:] {
			if !measured[pairOf(a.Host, b.Host)] && !w.maintenance[a.Host] && !w.maintenance[b.Host] {
				pairs = append(pairs, a.Host+" to "+b.Host)
			}
		}
	}
	return pairs
}

// mtuMismatches describes the paths that lose packets of a size that both their hosts use. Hosts with
// different MTUs are no problem by themselves, because TCP uses the lower one.
func (w *Network) mtuMismatches() (out []string) {
	type way struct{ from, to, path string }
	paths, largest := map[way]link.PathState{}, map[string]int{}
	for _, r := range w.Hosts {
		for _, p := range r.Paths {
			to := w.Names[p.Peer]
			followsPlanes := p.Name == "stable" && strings.Contains(p.Peer, ",")
			if to != "" && p.Alive && p.Packet > 0 && !followsPlanes {
				paths[way{r.Host, to, p.Name}], largest[r.Host] = p, max(largest[r.Host], p.MTU)
			}
		}
	}
	type mismatch struct {
		path        string
		packet, mtu int
	}
	found := map[mismatch]map[hostPair]bool{}
	for k, p := range paths {
		m := mismatch{k.path, p.Packet, min(p.MTU, largest[k.to])}
		if back, is := paths[way{k.to, k.from, k.path}]; is {
			m.packet, m.mtu = max(p.Packet, back.Packet), min(p.MTU, back.MTU)
		}
		if m.packet < m.mtu {
			if found[m] == nil {
				found[m] = map[hostPair]bool{}
			}
			found[m][pairOf(k.from, k.to)] = true
		}
	}
	for m, pairs := range found {
		where := describePairs(slices.Collect(maps.Keys(pairs)))
		if m.path != "stable" {
			where += " over " + m.path
		}
		out = append(out, fmt.Sprintf("MTU mismatch %s: packets of %d bytes pass, but those of %d bytes, which the hosts use, are lost", where, m.packet, m.mtu))
	}
	slices.Sort(out)
	return out
}

// describePairs names the host that all pairs have in common, if there is one.
func describePairs(pairs []hostPair) string {
	slices.SortFunc(pairs, func(a, b hostPair) int { return cmp.Or(cmp.Compare(a[0], b[0]), cmp.Compare(a[1], b[1])) })
	for _, common := range pairs[0] {
		var others []string
		for _, p := range pairs {
			if i := slices.Index(p[:], common); i >= 0 {
				others = append(others, p[1-i])
			}
		}
		if len(others) == len(pairs) {
			return fmt.Sprintf("between %s and %s", common, units.Some(others))
		}
	}
	return fmt.Sprintf("between %d pairs of hosts, such as %s and %s", len(pairs), pairs[0][0], pairs[0][1])
}
