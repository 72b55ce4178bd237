// This file derives a node's addresses and static routes from the topology.

package topology

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/cairnstore/cairn/netplane"
)

// Wanted returns the desired kernel configuration of a node. Errors are status.Invalid. The
// configuration consists of:
//   - the node's addresses;
//   - a route to each plane address of every other host, via that plane's spine;
//   - with Static, the routes to the stable addresses;
//   - unreachable routes that cover the storage network, so that its traffic never leaves by the
//     default route;
//   - the added routes.
func (t Topology) Wanted(node string, added []netplane.Route) (netplane.Config, error) {
	n, ok := t.Node(node)
	if !ok {
		return netplane.Config{}, invalid("node: %q is not in the topology", node)
	}
	cfg := netplane.Config{Addrs: n.Addrs, Forward: n.Spine}
	ways := map[netip.Addr]netplane.Route{}
	lead := func(to []netip.Addr, src netip.Addr, hop netplane.Hop) {
		for _, a := range to {
			r, ok := ways[a]
			if !ok {
				r = netplane.Route{To: netip.PrefixFrom(a, a.BitLen()), Src: src}
			}
			r.Hops = append(r.Hops, hop)
			ways[a] = r
		}
	}
	for _, c := range t.Cables {
		if c.Host != node && c.Spine != node {
			continue
		}
		l := netplane.Link{Name: c.HostLink}
		if n.Spine {
			l.Name = c.SpineLink
		}
		for _, e := range c.Ends {
			own, far := e.Host, e.Spine
			if n.Spine {
				own, far = far, own
			}
			l.Addrs = append(l.Addrs, netip.PrefixFrom(own, common(own, far)))
			hop := netplane.Hop{Via: far, Link: l.Name}
			// Use the plane's source address, so that replies return over the same plane.
			lead(planes(t, c, n, own), own, hop)
			if t.Protocol == Static {
				lead(behind(t, c, n, own), netip.Addr{}, hop)
			}
		}
		cfg.Links = append(cfg.Links, l)
	}
	cfg.Routes = slices.Collect(maps.Values(ways))
	for _, r := range storageRanges(t) {
		cfg.Routes = append(cfg.Routes, netplane.Route{To: r, Refuse: true})
	}
	cfg.Routes = append(cfg.Routes, added...)
	return cfg.Normal()
}

// CheckWanted returns an error if Wanted fails for any node of a normal topology. It considers only
// the cables of each node's own spines, so that the work does not grow with the square of the nodes.
func (t Topology) CheckWanted() error {
	nodes, cables := map[string]Node{}, map[string][]Cable{}
	for _, n := range t.Nodes {
		nodes[n.Name] = n
	}
	for _, c := range t.Cables {
		cables[c.Host], cables[c.Spine] = append(cables[c.Host], c), append(cables[c.Spine], c)
	}
	for _, n := range t.Nodes {
		if count := len(cables[n.Name]); count > netplane.MaxLinks {
			return invalid("node %s has %d cables, and the limit is %d", n.Name, count, netplane.MaxLinks)
		}
	}
	for _, n := range t.Nodes {
		near, has := t, map[string]bool{n.Name: true}
		near.Nodes, near.Cables = []Node{n}, nil
		spines := map[string]bool{}
		for _, own := range cables[n.Name] {
			if !spines[own.Spine] {
				spines[own.Spine], near.Cables = true, append(near.Cables, cables[own.Spine]...)
			}
		}
		for _, c := range near.Cables {
			if !has[c.Host] {
				has[c.Host], near.Nodes = true, append(near.Nodes, nodes[c.Host])
			}
		}
		if _, err := near.Wanted(n.Name, nil); err != nil {
			return fmt.Errorf("node %s: %w", n.Name, err)
		}
	}
	return nil
}

// Planes wider than these prefix lengths get no unreachable route: their addresses are too far
// apart to assume that everything between them belongs to the storage network.
const (
	widestFence4 = 12
	widestFence6 = 44
)

// storageRanges returns the prefixes that belong to the storage network: the range of the stable
// addresses and, for each spine, the smallest prefix that covers all its cables.
func storageRanges(t Topology) []netip.Prefix {
	out := slices.Clone(t.Range)
	for _, four := range []bool{true, false} {
		of := map[string]netip.Prefix{}
		for _, c := range t.Cables {
			for _, e := range c.Ends {
				if e.Host.Is4() != four {
					continue
				}
				p, ok := of[c.Spine]
				if !ok {
					p = netip.PrefixFrom(e.Host, e.Host.BitLen())
				}
				bits := min(p.Bits(), common(p.Addr(), e.Host), common(p.Addr(), e.Spine))
				of[c.Spine] = netip.PrefixFrom(e.Host, bits).Masked()
			}
		}
		for _, p := range of {
			wide := p.Bits() < widestFence4
			if !four {
				wide = p.Bits() < widestFence6
			}
			if !wide && !p.IsSingleIP() && !slices.ContainsFunc(out, p.Overlaps) {
				out = append(out, p)
			}
		}
	}
	slices.SortFunc(out, func(a, b netip.Prefix) int { return a.Addr().Compare(b.Addr()) })
	return out
}

// planes returns the plane addresses, in one family, of the other hosts that a host's cable leads
// to.
func planes(t Topology, own Cable, n Node, fam netip.Addr) (out []netip.Addr) {
	for _, c := range t.Cables {
		if n.Spine || c.Spine != own.Spine || c.Host == own.Host {
			continue
		}
		for _, e := range c.Ends {
			if e.Host.Is4() == fam.Is4() {
				out = append(out, e.Host)
			}
		}
	}
	return out
}

// behind returns the stable addresses, in one family, that a cable leads to: from a spine those of
// the cable's host, and from a host those of the spine's other hosts.
func behind(t Topology, own Cable, n Node, fam netip.Addr) (out []netip.Addr) {
	for _, c := range t.Cables {
		if c.Spine != own.Spine || n.Spine && c.Host != own.Host || !n.Spine && c.Host == own.Host {
			continue
		}
		h, _ := t.Node(c.Host)
		out = append(out, h.Addrs...)
	}
	return slices.DeleteFunc(out, func(a netip.Addr) bool { return a.Is4() != fam.Is4() })
}

// common returns the length of the longest common prefix of two addresses.
func common(a, b netip.Addr) int {
	bits := a.BitLen()
	for bits > 0 && netip.PrefixFrom(a, bits).Masked() != netip.PrefixFrom(b, bits).Masked() {
		bits--
	}
	return bits
}

// Planes returns a host's IPv4 data addresses and the names of the paths to them: the stable
// address first, then one per spine in topology order.
func (t Topology) Planes(node string) (addrs []netip.Addr, names []string) {
	n, _ := t.Node(node)
	if len(n.Addrs) > 0 {
		addrs, names = append(addrs, n.Addrs[0]), append(names, "stable")
	}
	for _, s := range t.Nodes {
		for _, c := range t.Cables {
			if s.Spine && c.Host == node && c.Spine == s.Name && c.Ends[0].Host.Is4() {
				addrs, names = append(addrs, c.Ends[0].Host), append(names, s.Name)
			}
		}
	}
	return addrs, names
}
