// Package bird runs BIRD 2 as the routing daemon of one node of the storage network.
//
// It renders a topology as a BIRD configuration and has BIRD validate it. A Daemon supervises one
// BIRD process in one network namespace, reconfigures it without a restart, and reads its state
// over the control socket. Addresses and static routes are left to netplane/internal/kernel, and path
// selection for connections to netplane/link.
package bird

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// maxECMP bounds the next hops of one route.
const maxECMP = 16

// KernelProtocol and KernelMetric mark BIRD's routes in the kernel.
const (
	KernelProtocol = 12
	KernelMetric   = 32
)

// port is a cable as seen from one of its ends.
type port struct {
	link, key  string
	peer       topology.Node
	local, far []netip.Addr // the addresses of both ends, in the order of the cable's Ends
}

func ports(t topology.Topology, name string) (out []port) {
	for _, c := range t.Cables {
		p := port{key: c.Key}
		switch name {
		case c.Host:
			p.link, p.peer = c.HostLink, must(t, c.Spine)
			for _, e := range c.Ends {
				p.local, p.far = append(p.local, e.Host), append(p.far, e.Spine)
			}
		case c.Spine:
			p.link, p.peer = c.SpineLink, must(t, c.Host)
			for _, e := range c.Ends {
				p.local, p.far = append(p.local, e.Spine), append(p.far, e.Host)
			}
		default:
			continue
		}
		out = append(out, p)
	}
	return out
}

func must(t topology.Topology, name string) topology.Node { n, _ := t.Node(name); return n }

// writer builds a configuration.
type writer struct {
	strings.Builder
	t     topology.Topology
	n     topology.Node
	ports []port
}

func (w *writer) f(format string, args ...any) { fmt.Fprintf(&w.Builder, format+"\n", args...) }

// Configuration returns the BIRD configuration of one node. The topology must be in normal form.
//
// Filters make false announcements by a neighbour harmless. A host announces only its own
// addresses, and a spine those of hosts. A spine accepts from a port only the addresses of the host
// on that port. A host accepts only host routes inside Range, excluding its own address.
func Configuration(t topology.Topology, name string) (string, error) {
	n, ok := t.Node(name)
	if !ok {
		return "", status.Errorf(status.Invalid, "node: %q is not in the topology", name)
	}
	w := &writer{t: t, n: n, ports: ports(t, name)}
	w.f("# Written by cairn for %s; changes are lost.", name)
	w.f("router id %v;\nlog stderr { warning, error, fatal, bug, auth, remote };\nprotocol device { scan time 10; }", n.Addrs[0])
	for _, r := range t.Range {
		w.family(r)
	}
	if !t.BFD.Off && len(w.ports) > 0 {
		w.f("protocol bfd bfd1 {\n  accept direct;")
		for _, p := range w.ports {
			w.f("  interface \"%s\" { min rx interval %d ms; min tx interval %d ms; idle tx interval %d ms; multiplier %d; };",
				p.link, t.BFD.IntervalMs, t.BFD.IntervalMs, t.BFD.IntervalMs*3, t.BFD.Multiplier)
		}
		w.f("}")
	}
	return w.String(), nil
}

// fam returns the address family, "4" or "6".
func fam(a netip.Addr) string {
	if a.Is4() {
		return "4"
	}
	return "6"
}

// own returns the node's address in the family of the given address.
func own(n topology.Node, of netip.Addr) (netip.Addr, bool) {
	for _, a := range n.Addrs {
		if a.Is4() == of.Is4() {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// family writes the configuration for one address family.
func (w *writer) family(r netip.Prefix) {
	f, bits := fam(r.Addr()), r.Addr().BitLen()
	me, has := own(w.n, r.Addr())
	if has {
		w.f("protocol static own%s { ipv%s; route %v/%d unreachable; }", f, f, me, bits)
		w.f("filter to_kernel%s { if source = RTS_STATIC then reject; krt_prefsrc = %v; accept; }", f, me)
	} else {
		w.f("filter to_kernel%s { if source = RTS_STATIC then reject; accept; }", f)
	}
	w.f("protocol kernel kernel%s { scan time 10; merge paths on limit %d; metric %d; ipv%s { import none; export filter to_kernel%s; }; }", f, maxECMP, KernelMetric, f, f)
	notMine := ""
	if has {
		notMine = fmt.Sprintf(" && net != %v/%d", me, bits)
	}
	w.f("filter from_spine%s { if net ~ [ %v{%d,%d} ]%s then accept; reject; }", f, r, bits, bits, notMine)
	if w.n.Spine {
		w.f("filter announce%s { if net ~ [ %v{%d,%d} ] then accept; reject; }", f, r, bits, bits)
	} else {
		w.f("filter announce%s { if source = RTS_STATIC then accept; reject; }", f)
	}
	for i, p := range w.ports {
		if a, ok := own(p.peer, r.Addr()); ok {
			w.f("filter from_port%d_%s { if net = %v/%d then accept; reject; }", i, f, a, bits)
		} else {
			w.f("filter from_port%d_%s { reject; }", i, f)
		}
	}
	switch w.t.Protocol {
	case topology.BGP:
		w.bgp(f)
	case topology.RIP:
		w.rip(f)
	case topology.OSPF:
		w.ospf(f)
	}
}

// from returns the name of a port's import filter.
func (w *writer) from(i int, f string) string {
	if w.n.Spine {
		return fmt.Sprintf("from_port%d_%s", i, f)
	}
	return "from_spine" + f
}

func (w *writer) bfd() string {
	if w.t.BFD.Off {
		return ""
	}
	return " bfd on;"
}

func (w *writer) bgp(f string) {
	for i, p := range w.ports {
		for j, local := range p.local {
			if fam(local) != f {
				continue
			}
			key := ""
			if p.key != "" {
				key = fmt.Sprintf(" password \"%s\";", p.key)
			}
			w.f("protocol bgp %s {", session(p.peer.Name, f))
			w.f("  local %v as %d; neighbor %v as %d; interface \"%s\";", local, w.n.ASN, p.far[j], p.peer.ASN, p.link)
			// Hosts connect and spines listen. If both connected at once, as they would after every
			// link recovery, BIRD would close one connection as an error and then back off.
			passive := ""
			if w.n.Spine {
				passive = " passive on;"
			}
			w.f("  ttl security on; hold time 9; keepalive time 3; connect retry time 1; connect delay time 1; error wait time 1,2;%s%s%s", passive, key, w.bfd())
			w.f("  ipv%s { import filter %s; export filter announce%s; import limit %d action restart; next hop self; };\n}", f, w.from(i, f), f, topology.MaxNodes)
		}
	}
}

// session returns a BIRD protocol name, which may contain only letters, digits and underscores.
func session(peer, f string) string { return "to_" + strings.ReplaceAll(peer, "-", "_") + "_" + f }

// instances writes the protocol instances of a node. A host gets a single instance, because only
// that can produce multiple next hops. A spine gets one per port, so that a false announcement is
// rejected before it competes with those of other ports.
func (w *writer) instances(f, kind, name, host, area, end string, iface func(port) string) {
	write := func(name, first, filter string, ports []port) {
		w.f("protocol %s %s {\n  %sipv%s { import filter %s; export filter announce%s; };%s", kind, name, first, f, filter, f, area)
		for _, p := range ports {
			w.f("%s", iface(p))
		}
		w.f("%s}", end)
	}
	if !w.n.Spine {
		write(name+f, fmt.Sprintf("ecmp on limit %d; %s", maxECMP, host), w.from(0, f), w.ports)
		return
	}
	for i, p := range w.ports {
		write(session(p.peer.Name, f), "", w.from(i, f), w.ports[i:i+1])
	}
}

// signed returns the authentication clause for a port that has a secret.
func signed(p port) string {
	if p.key == "" {
		return ""
	}
	return fmt.Sprintf(" authentication cryptographic; password \"%s\" { algorithm hmac sha256; };", p.key)
}

func (w *writer) rip(f string) {
	kind := "rip"
	if f == "6" {
		kind = "rip ng"
	}
	w.instances(f, kind, "rip", "", "", "", func(p port) string {
		if f == "6" {
			p.key = "" // RIPng leaves authentication to IPsec
		}
		return fmt.Sprintf("  interface \"%s\" { update time 2; timeout time 6; garbage time 6; check link on; ttl security on;%s%s };", p.link, signed(p), w.bfd())
	})
}

// ospf makes each host and its spines a separate OSPF domain; the spines redistribute addresses
// between the domains. In a single domain, any node could announce any address to all others. In
// addition, a router may describe its links only once in 5 s (MinLSInterval in RFC 2328), which
// would delay the second of two changes by that long.
func (w *writer) ospf(f string) {
	kind := "ospf v2"
	if f == "6" {
		kind = "ospf v3"
	}
	w.instances(f, kind, "ospf", "merge external on; stub router on; ", "\n  area 0 {", "  };\n", func(p port) string {
		return fmt.Sprintf("    interface \"%s\" { type ptp; hello 1; dead count 4; retransmit 2; check link on; ttl security on;%s%s };", p.link, signed(p), w.bfd())
	})
}
