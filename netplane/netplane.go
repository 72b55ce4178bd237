// Package netplane computes the kernel network configuration that a host needs for the storage
// network: its storage addresses, links, and direct and static routes.
//
// Config describes the desired state and is validated by Config.Normal. Plan returns the ordered
// changes that lead from the kernel's current state to the desired one. The package does no I/O:
// netplane/internal/kernel applies the changes, netplane/bird runs the routing protocol, and netplane/link
// opens connections.
package netplane

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// Protocol is the rtnetlink protocol number that marks cairn's routes and distinguishes them from
// all others. It is not assigned in the kernel's rtnetlink.h or in iproute2's rt_protos (12 is
// BIRD, 186 is BGP).
const Protocol = 176

// Metric is the metric of cairn's routes. No foreign route has the same destination and metric by
// accident, so cairn never replaces one. BIRD's routes (32) and manual routes (0) take precedence,
// and cairn's serve as the fallback.
const Metric = 176

// Limits of a Config.
const (
	MaxLinks  = 64
	MaxAddrs  = 8 // per link
	MaxRoutes = 65536
	MaxHops   = 16 // per route
)

// Config is the desired network configuration of one host.
type Config struct {
	Addrs   []netip.Addr // storage addresses: one IPv4, one IPv6, or both; they are on lo, so they survive link failures
	Links   []Link
	Routes  []Route
	Forward bool // forward packets of other hosts
}

// Link is a network interface of the storage network. It must exist.
type Link struct {
	Name  string
	Addrs []netip.Prefix // may be empty: storage addresses suffice between IPv4 neighbours
}

// Route describes how to reach a storage address or a range of them.
type Route struct {
	To   netip.Prefix `json:"to"`
	Hops []Hop        `json:"hops"` // with several, the kernel spreads connections over those that are up
	// Refuse makes this an unreachable route: packets that match no more specific route are
	// rejected at once instead of leaving by the default route. Such a route has no hops.
	Refuse bool `json:"-"`
	// Src is the source address of local connections that use the route. In a Config it may be an
	// address of one of the links; any other value is replaced by the storage address of the same
	// family.
	Src netip.Addr `json:"-"`
}

// Hop is a next hop: a neighbour's address on a link or, if Via is unset, the link itself.
type Hop struct {
	Via  netip.Addr `json:"via,omitzero"`
	Link string     `json:"link"`
}

// Normal validates the config and returns it in normal form: sorted, with every Src filled in.
// Errors are status.Invalid and name the offending entry.
func (c Config) Normal() (Config, error) {
	n := Config{Forward: c.Forward, Addrs: slices.SortedFunc(slices.Values(c.Addrs), netip.Addr.Compare)}
	if err := checkOwn(n.Addrs); err != nil {
		return Config{}, err
	}
	links, err := normalLinks(c.Links, n.Addrs)
	if err != nil {
		return Config{}, err
	}
	n.Links = links
	if len(c.Routes) > MaxRoutes {
		return Config{}, status.Errorf(status.TooBig, "too many routes: %d, the limit is %d", len(c.Routes), MaxRoutes)
	}
	seen := make(map[netip.Prefix]bool, len(c.Routes))
	for _, r := range c.Routes {
		if r, err = n.normalRoute(r); err != nil {
			return Config{}, err
		}
		if seen[r.To] {
			return Config{}, invalid("there are two routes to %v; put both next hops into one route", r.To)
		}
		seen[r.To] = true
		n.Routes = append(n.Routes, r)
	}
	slices.SortFunc(n.Routes, func(a, b Route) int { return comparePrefix(a.To, b.To) })
	return n, nil
}

func checkOwn(addrs []netip.Addr) error {
	for i, a := range addrs { // sorted: IPv4 before IPv6
		if !unicast(a) || a.IsLinkLocalUnicast() {
			return invalid("%v cannot be a storage address: it must be an ordinary unicast address", a)
		}
		if i > 0 && addrs[i-1].Is4() == a.Is4() {
			return invalid("%v and %v are both storage addresses; a host can have only one per address family", addrs[i-1], a)
		}
	}
	return nil
}

// unicast reports whether a can be a host's address. Zoned and IPv4-mapped IPv6 addresses are
// rejected because they would give one address two spellings.
func unicast(a netip.Addr) bool {
	return a.IsValid() && a.Zone() == "" && !a.Is4In6() && !a.IsUnspecified() && !a.IsLoopback() && !a.IsMulticast() &&
		a != netip.AddrFrom4([4]byte{255, 255, 255, 255})
}

func normalLinks(links []Link, own []netip.Addr) ([]Link, error) {
	if len(links) > MaxLinks {
		return nil, status.Errorf(status.TooBig, "too many links: %d, the limit is %d", len(links), MaxLinks)
	}
	var out []Link
	names, addrs := map[string]bool{}, map[netip.Addr]bool{}
	for _, a := range own {
		addrs[a] = true
	}
	for _, l := range links {
		// The rules of the kernel's dev_valid_name: at most 15 bytes, no slash, colon or
		// whitespace.
		if l.Name == "" || len(l.Name) > 15 || l.Name == "." || l.Name == ".." || strings.ContainsAny(l.Name, "/: \t\n\v\f\r\x00") {
			return nil, invalid("%q is not a valid interface name", l.Name)
		}
		if l.Name == "lo" {
			return nil, invalid("lo cannot be a link; list the storage address instead")
		}
		if names[l.Name] {
			return nil, invalid("link %s is listed twice", l.Name)
		}
		names[l.Name] = true
		if len(l.Addrs) > MaxAddrs {
			return nil, status.Errorf(status.TooBig, "link %s has %d addresses, the limit is %d", l.Name, len(l.Addrs), MaxAddrs)
		}
		l.Addrs = slices.SortedFunc(slices.Values(l.Addrs), comparePrefix)
		for _, p := range l.Addrs {
			if !p.IsValid() || !unicast(p.Addr()) || p.Bits() == 0 {
				return nil, invalid("%v cannot be an address of link %s", p, l.Name)
			}
			if addrs[p.Addr()] {
				return nil, invalid("address %v is listed twice", p.Addr())
			}
			addrs[p.Addr()] = true
		}
		out = append(out, l)
	}
	slices.SortFunc(out, func(a, b Link) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// normalRoute checks a route against the config's addresses and links.
func (c Config) normalRoute(r Route) (Route, error) {
	if !r.To.IsValid() || r.To.Bits() == 0 || r.To != r.To.Masked() || !unicast(r.To.Addr()) {
		return Route{}, invalid("%v is not a valid destination: use an address or a prefix without host bits, and not the default route", r.To)
	}
	src := r.Src
	r.Src = netip.Addr{}
	for _, a := range c.Addrs {
		// A range may contain the storage address, because the kernel matches local addresses
		// first.
		if r.To.Addr() == a && r.To.IsSingleIP() {
			return Route{}, invalid("the route to %v points at this host's own storage address", r.To)
		}
		if a.Is4() == r.To.Addr().Is4() {
			r.Src = a
		}
	}
	if src.IsValid() && src.Is4() == r.To.Addr().Is4() && slices.ContainsFunc(c.Links, func(l Link) bool {
		return slices.ContainsFunc(l.Addrs, func(p netip.Prefix) bool { return p.Addr() == src })
	}) {
		r.Src = src
	}
	if r.Refuse {
		if len(r.Hops) > 0 {
			return Route{}, invalid("the route to %v is marked unreachable and also has next hops; use only one of the two", r.To)
		}
		r.Src, r.Hops = netip.Addr{}, nil
		return r, nil
	}
	if len(r.Hops) == 0 || len(r.Hops) > MaxHops {
		return Route{}, invalid("the route to %v has %d next hops; it must have 1 to %d", r.To, len(r.Hops), MaxHops)
	}
	r.Hops = slices.SortedFunc(slices.Values(r.Hops), compareHop)
	for i, h := range r.Hops {
		if i > 0 && h == r.Hops[i-1] {
			return Route{}, invalid("the route to %v lists next hop %v twice", r.To, h)
		}
		if err := c.checkHop(r, h); err != nil {
			return Route{}, err
		}
	}
	return r, nil
}

func (c Config) checkHop(r Route, h Hop) error {
	if !slices.ContainsFunc(c.Links, func(l Link) bool { return l.Name == h.Link }) {
		return invalid("the route to %v uses link %q, which is not listed", r.To, h.Link)
	}
	if !h.Via.IsValid() {
		// A neighbour answers ARP for any of its addresses, but neighbour solicitations only for
		// addresses of the link they arrive on. An IPv6 address on its lo is therefore never
		// resolved.
		if r.To.Addr().Is6() && r.To.IsSingleIP() {
			return invalid("the route to %v over %s needs the neighbour's address on that link (via): neighbour discovery does "+
				"not resolve an IPv6 address on lo", r.To, h.Link)
		}
		return nil
	}
	if !unicast(h.Via) || h.Via.Is4() != r.To.Addr().Is4() {
		return invalid("the route to %v cannot go via %v: it must be a unicast address of the same family", r.To, h.Via)
	}
	if slices.Contains(c.Addrs, h.Via) || slices.ContainsFunc(c.Links, func(l Link) bool {
		return slices.ContainsFunc(l.Addrs, func(p netip.Prefix) bool { return p.Addr() == h.Via })
	}) {
		return invalid("the route to %v goes via %v, which is this host's own address", r.To, h.Via)
	}
	return nil
}

func comparePrefix(a, b netip.Prefix) int {
	return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
}

func compareHop(a, b Hop) int {
	return cmp.Or(cmp.Compare(a.Link, b.Link), a.Via.Compare(b.Via))
}

func invalid(format string, args ...any) error {
	return status.Errorf(status.Invalid, format, args...)
}
