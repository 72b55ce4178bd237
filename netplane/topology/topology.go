// Package topology describes a leaf-spine storage network and derives the configuration of each of
// its nodes.
//
// A Topology lists hosts, spines and the cables between them, and Normal validates it. Wanted
// returns a node's addresses, links and static routes, and Planes the paths that lead to it. The
// package does no I/O; netplane/internal/kernel and netplane/bird apply the result.
package topology

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// Protocol is the routing protocol between the nodes.
type Protocol string

// The protocols. BGP is the default because its filters work per port, so a node's false
// announcements get no further than its own spine.
const (
	BGP  Protocol = "bgp"
	OSPF Protocol = "ospf"
	RIP  Protocol = "rip"
	// Static uses no routing daemon: each host derives its routes from the topology (see Wanted).
	// The only failure it detects is loss of carrier.
	Static Protocol = "static"
)

// Limits of a topology.
const (
	MaxNodes  = 4096 // also limits the routes that a node accepts
	maxCables = 65536
	maxEnds   = 2 // one of each family
)

// Topology is a leaf-spine fabric: hosts, spines, and the cables between them. All nodes are
// configured from the same topology.
type Topology struct {
	Protocol Protocol       `toml:"protocol" json:"protocol"` // "": BGP
	Range    []netip.Prefix `toml:"range" json:"range"`       // contains the storage addresses; at most one prefix per family
	Nodes    []Node         `toml:"node" json:"nodes"`
	Cables   []Cable        `toml:"cable" json:"cables"`
	BFD      BFD            `toml:"bfd" json:"bfd"`
}

// Node is a host or a spine.
type Node struct {
	Name  string       `toml:"name" json:"name"`
	Spine bool         `toml:"spine" json:"spine"` // forwards the packets of other nodes
	ASN   uint32       `toml:"asn" json:"asn"`     // for BGP; private ASNs start at 4200000000
	Addrs []netip.Addr `toml:"addrs" json:"addrs"` // stable storage addresses; the IPv4 address is required and is the router ID
}

// Cable joins a host and a spine.
type Cable struct {
	Host      string `toml:"host" json:"host"`
	HostLink  string `toml:"host_link" json:"hostLink"` // interface at the host's end
	Spine     string `toml:"spine" json:"spine"`
	SpineLink string `toml:"spine_link" json:"spineLink"`
	Ends      []End  `toml:"end" json:"ends"`
	Key       string `toml:"key" json:"-"` // shared secret of both ends (BGP: MD5, else cryptographic); "": none
}

// End holds the addresses of both ends of a cable in one address family.
type End struct {
	Host  netip.Addr `toml:"host" json:"host"`
	Spine netip.Addr `toml:"spine" json:"spine"`
}

// BFD configures Bidirectional Forwarding Detection, which detects a silent neighbour. The zero
// value means 100 ms × 3.
type BFD struct {
	Off        bool `toml:"off" json:"off"`
	IntervalMs int  `toml:"interval_ms" json:"intervalMs"`
	Multiplier int  `toml:"multiplier" json:"multiplier"`
}

var (
	nodeName = lazy.Regexp(`^[a-z][a-z0-9-]{0,30}$`)
	linkName = lazy.Regexp(`^[A-Za-z0-9_.-]{1,15}$`)
	keyText  = lazy.Regexp(`^[!#-~]([ !#-~]{0,62}[!#-~])?$`) // printable, no quotes, no leading or trailing space
)

// Normal validates the topology and returns it with defaults filled in. Errors are status.Invalid
// and begin with the name of the field.
func (t Topology) Normal() (Topology, error) {
	t.Protocol = cmp.Or(t.Protocol, BGP)
	t.BFD.IntervalMs = cmp.Or(t.BFD.IntervalMs, 100)
	t.BFD.Multiplier = cmp.Or(t.BFD.Multiplier, 3)
	switch {
	case t.Protocol != BGP && t.Protocol != OSPF && t.Protocol != RIP && t.Protocol != Static:
		return t, invalid("protocol: %q is not one of bgp, ospf, rip, static", t.Protocol)
	case t.BFD.IntervalMs < 10 || t.BFD.IntervalMs > 10_000:
		return t, invalid("bfd.interval_ms: %d is not between 10 and 10000", t.BFD.IntervalMs)
	case t.BFD.Multiplier < 2 || t.BFD.Multiplier > 50:
		return t, invalid("bfd.multiplier: %d is not between 2 and 50", t.BFD.Multiplier)
	case len(t.Nodes) > MaxNodes:
		return t, invalid("node: too many nodes: %d, the limit is %d", len(t.Nodes), MaxNodes)
	case len(t.Cables) > maxCables:
		return t, invalid("cable: too many cables: %d, the limit is %d", len(t.Cables), maxCables)
	}
	if err := t.checkRange(); err != nil {
		return t, err
	}
	taken := map[netip.Addr]string{}
	if err := t.checkNodes(taken); err != nil {
		return t, err
	}
	return t, t.checkCables(taken)
}

func (t Topology) checkRange() error {
	if len(t.Range) == 0 || len(t.Range) > 2 {
		return invalid("range: %d prefixes given; give one, or one per address family", len(t.Range))
	}
	for i, p := range t.Range {
		if !p.IsValid() || p != p.Masked() || p.Bits() == 0 || p.Addr().IsMulticast() || p.Addr().IsLoopback() {
			return invalid("range[%d]: %v is not a valid unicast prefix", i, p)
		}
		if i > 0 && p.Addr().Is4() == t.Range[0].Addr().Is4() {
			return invalid("range[%d]: %v and %v are of the same family", i, t.Range[0], p)
		}
	}
	return nil
}

func (t Topology) checkNodes(taken map[netip.Addr]string) error {
	asns, names := map[uint32]string{}, map[string]bool{}
	for i, n := range t.Nodes {
		if !nodeName().MatchString(n.Name) || names[n.Name] {
			return invalid("node[%d].name: %q must be unique and consist of at most 31 characters of a-z, 0-9 and -", i, n.Name)
		}
		names[n.Name] = true
		if t.Protocol == BGP {
			if other, used := asns[n.ASN]; n.ASN == 0 || used {
				return invalid("node[%d].asn: %d of %s must not be 0 or the ASN of another node (%s)", i, n.ASN, n.Name, other)
			}
			asns[n.ASN] = n.Name
		}
		if len(n.Addrs) == 0 || len(n.Addrs) > 2 || !n.Addrs[0].Is4() || len(n.Addrs) == 2 && !n.Addrs[1].Is6() {
			return invalid("node[%d].addrs: %s needs an IPv4 storage address, and may have an IPv6 one after it", i, n.Name)
		}
		for _, a := range n.Addrs {
			if a.Zone() != "" || !slices.ContainsFunc(t.Range, func(p netip.Prefix) bool { return p.Contains(a) }) {
				return invalid("node[%d].addrs: %v of %s is outside range %v", i, a, n.Name, t.Range)
			}
			if other := taken[a]; other != "" {
				return invalid("node[%d].addrs: %v of %s is already used by %s", i, a, n.Name, other)
			}
			taken[a] = n.Name
		}
	}
	return nil
}

func (t Topology) checkCables(taken map[netip.Addr]string) error {
	links := map[[2]string]bool{}
	for i, c := range t.Cables {
		if n, ok := t.Node(c.Host); !ok || n.Spine {
			return invalid("cable[%d].host: %q is not a host of this topology", i, c.Host)
		}
		if n, ok := t.Node(c.Spine); !ok || !n.Spine {
			return invalid("cable[%d].spine: %q is not a spine of this topology", i, c.Spine)
		}
		for _, e := range [][2]string{{c.Host, c.HostLink}, {c.Spine, c.SpineLink}} {
			if !linkName().MatchString(e[1]) || e[1] == "lo" || links[e] {
				return invalid("cable[%d].link: %q of %s is not a valid, unused interface name", i, e[1], e[0])
			}
			links[e] = true
		}
		if c.Key != "" && !keyText().MatchString(c.Key) {
			return invalid("cable[%d].key: use 1 to 64 printable characters, without quotes and without leading or trailing spaces", i)
		}
		if len(c.Ends) == 0 || len(c.Ends) > maxEnds || len(c.Ends) == 2 && c.Ends[0].Host.Is4() == c.Ends[1].Host.Is4() {
			return invalid("cable[%d].end: give one pair of addresses, or one pair per address family", i)
		}
		for _, e := range c.Ends {
			for _, a := range []netip.Addr{e.Host, e.Spine} {
				if !a.IsValid() || a.Zone() != "" || a.IsMulticast() || a.IsUnspecified() || a.Is4() != e.Host.Is4() {
					return invalid("cable[%d].end: %v is not a valid address for this cable", i, a)
				}
				if slices.ContainsFunc(t.Range, func(p netip.Prefix) bool { return p.Contains(a) }) {
					return invalid("cable[%d].end: %v is inside range, which is reserved for stable addresses", i, a)
				}
				if other := taken[a]; other != "" {
					return invalid("cable[%d].end: %v is already used by %s", i, a, other)
				}
				taken[a] = c.Host + "-" + c.Spine
			}
		}
	}
	return nil
}

// Node finds a node by name.
func (t Topology) Node(name string) (Node, bool) {
	for _, n := range t.Nodes {
		if n.Name == name {
			return n, true
		}
	}
	return Node{}, false
}

func invalid(format string, args ...any) error {
	return status.Errorf(status.Invalid, format, args...)
}
