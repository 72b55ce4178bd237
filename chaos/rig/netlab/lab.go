// Package netlab builds a leaf-spine storage network from network namespaces on one machine,
// injects link and spine failures, and measures their effect on connections.
//
// A [Lab] owns the namespaces, links, faults and probes. Routing on each node is left to
// netplane/agent. The namespaces are anonymous and every process dies with this one, so nothing is
// left behind, however it exits.
package netlab

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/bird"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of a lab.
const (
	MinSpines, MaxSpines = 1, 4
	MinHosts, MaxHosts   = 2, 8
)

// Config describes the lab to build.
type Config struct {
	Dir      string // for the routing daemons' files; created if missing
	Spines   int
	Hosts    int
	Protocol topology.Protocol
	NoBFD    bool
	MTU      int          // of all cables; 0: 1500
	Bare     bool         // hosts get only links; the programs that run in them configure the rest
	Log      *slog.Logger // nil: no log
	Ready    func()       // if set, Serve calls it once other processes can connect
}

// Lab is a running fabric.
type Lab struct {
	Topology topology.Topology
	cfg      Config
	nodes    map[string]*node
}

// node is one host or spine.
type node struct {
	name   string
	thread *linux.Thread // in its namespace
	fd     netns.NsHandle
	nl     *netlink.Handle
	agent  *agent.Agent // nil on a bare host
}

// Topology returns the fabric of a lab of this shape. Plane s has the addresses 10.(100+s).h.0/31,
// of which the host has the odd one.
func Topology(protocol topology.Protocol, spines, hosts int, noBFD bool) topology.Topology {
	t := topology.Topology{Protocol: protocol, BFD: topology.BFD{Off: noBFD},
		Range: []netip.Prefix{netip.MustParsePrefix("10.255.0.0/16"), netip.MustParsePrefix("fd00:ca1f::/64")}}
	for h := 1; h <= hosts; h++ {
		t.Nodes = append(t.Nodes, topology.Node{Name: fmt.Sprintf("host-%d", h), ASN: uint32(4200000000 + h), Addrs: []netip.Addr{
			Stable(h), netip.MustParseAddr(fmt.Sprintf("fd00:ca1f::%x", h))}})
	}
	for s := 1; s <= spines; s++ {
		t.Nodes = append(t.Nodes, topology.Node{Name: fmt.Sprintf("spine-%d", s), Spine: true, ASN: uint32(4200001000 + s), Addrs: []netip.Addr{
			netip.AddrFrom4([4]byte{10, 255, 1, byte(s)}), netip.MustParseAddr(fmt.Sprintf("fd00:ca1f::1:%x", s))}})
		for h := 1; h <= hosts; h++ {
			t.Cables = append(t.Cables, topology.Cable{Host: fmt.Sprintf("host-%d", h), HostLink: fmt.Sprintf("s%d", s), Spine: fmt.Sprintf("spine-%d", s),
				SpineLink: fmt.Sprintf("h%d", h), Key: "lab-secret", Ends: []topology.End{
					{Host: Plane(h, s), Spine: netip.AddrFrom4([4]byte{10, byte(100 + s), byte(h), 0})},
					{Host: netip.MustParseAddr(fmt.Sprintf("fd00:%x:%x::2", s, h)), Spine: netip.MustParseAddr(fmt.Sprintf("fd00:%x:%x::1", s, h))},
				}})
		}
	}
	return t
}

// Stable is the storage address of host h, reached over any spine.
func Stable(h int) netip.Addr { return netip.AddrFrom4([4]byte{10, 255, 0, byte(h)}) }

// Plane is the address of host h that is reached over spine s alone.
func Plane(h, s int) netip.Addr { return netip.AddrFrom4([4]byte{10, byte(100 + s), byte(h), 1}) }

// New builds a fabric and starts its routing; Converged waits for that to work.
func New(cfg Config) (*Lab, error) {
	if cfg.Spines < MinSpines || cfg.Spines > MaxSpines || cfg.Hosts < MinHosts || cfg.Hosts > MaxHosts {
		return nil, status.Errorf(status.Invalid, "a lab has %d to %d spines and %d to %d hosts, not %d and %d", MinSpines, MaxSpines, MinHosts, MaxHosts, cfg.Spines, cfg.Hosts)
	}
	if os.Geteuid() != 0 {
		return nil, status.Errorf(status.Permission, "a lab needs network namespaces; run it as root")
	}
	t, err := Topology(cfg.Protocol, cfg.Spines, cfg.Hosts, cfg.NoBFD).Normal()
	if err != nil {
		return nil, err
	}
	l := &Lab{Topology: t, cfg: cfg, nodes: map[string]*node{}}
	if err := l.build(); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (l *Lab) build() error {
	for _, n := range l.Topology.Nodes {
		nd, err := newNode(n.Name)
		if err != nil {
			return err
		}
		l.nodes[n.Name] = nd
	}
	for _, c := range l.Topology.Cables {
		a, b := l.nodes[c.Host], l.nodes[c.Spine]
		if err := a.nl.LinkAdd(&netlink.Veth{Name: c.HostLink, MTU: l.cfg.MTU, PeerName: c.SpineLink, PeerMTU: uint32(l.cfg.MTU), PeerNamespace: netlink.NsFd(b.fd)}); err != nil {
			return fmt.Errorf("cannot create the link from %s to %s: %w", c.Host, c.Spine, err)
		}
	}
	if err := l.layLAN(); err != nil {
		return fmt.Errorf("cannot create the management network: %w", err)
	}
	for _, n := range l.Topology.Nodes {
		if l.cfg.Bare && !n.Spine {
			continue
		}
		a, err := agent.Start(agent.Config{Dir: filepath.Join(l.cfg.Dir, n.Name), Topology: l.Topology, Node: n.Name, NamespaceFD: int(l.nodes[n.Name].fd), Log: l.cfg.Log})
		if err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
		l.nodes[n.Name].agent = a
	}
	return nil
}

func newNode(name string) (*node, error) {
	n := &node{name: name}
	var err error
	if n.thread, err = linux.NewThread(func() (err error) { n.fd, err = netns.New(); return err }); err != nil {
		return nil, fmt.Errorf("cannot create a network namespace for %s: %w", name, err)
	}
	return n, n.thread.Do(func() (err error) {
		if n.nl, err = netlink.NewHandle(unix.NETLINK_ROUTE); err != nil {
			return err
		}
		lo, err := n.nl.LinkByName("lo")
		if err != nil {
			return err
		}
		return n.nl.LinkSetUp(lo)
	})
}

// Close takes the fabric down.
func (l *Lab) Close() error {
	err := together.Do(slices.Collect(maps.Values(l.nodes)), (*node).close)
	l.nodes = nil
	return err
}

func (n *node) close() error {
	var errs []error
	if n.agent != nil {
		errs = append(errs, n.agent.Close())
	}
	if n.nl != nil {
		n.nl.Close()
	}
	n.thread.Close()
	return errors.Join(append(errs, n.fd.Close())...)
}

// In runs f on a thread inside a node's namespace: sockets made and processes
// started there belong to the node.
func (l *Lab) In(name string, f func() error) error {
	n := l.nodes[name]
	if n == nil {
		return status.Errorf(status.NotFound, "the lab has no node %q", name)
	}
	return n.thread.Do(f)
}

// Hops returns a node's next hops in the kernel by storage address.
func (l *Lab) Hops(name string) (map[netip.Prefix]int, error) {
	out := map[netip.Prefix]int{}
	owner := bird.KernelProtocol
	if l.Topology.Protocol == topology.Static {
		owner = netplane.Protocol
	}
	routes, err := l.nodes[name].routesOf(owner)
	if err != nil {
		return nil, err
	}
	for _, r := range routes {
		if r.Dst == nil {
			continue // a default route
		}
		a, _ := netip.AddrFromSlice(r.Dst.IP)
		a = a.Unmap()
		if bits, _ := r.Dst.Mask.Size(); bits == a.BitLen() {
			out[netip.PrefixFrom(a, bits)] += max(1, len(r.MultiPath))
		}
	}
	return out, nil
}

// routesOf returns a node's IPv4 and IPv6 routes of one rtnetlink protocol.
func (n *node) routesOf(protocol int) (out []netlink.Route, err error) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rs, err := n.nl.RouteListFiltered(family, &netlink.Route{Protocol: netlink.RouteProtocol(protocol)}, netlink.RT_FILTER_PROTOCOL)
		if err != nil {
			return nil, fmt.Errorf("list the routes of %s: %w", n.name, err)
		}
		out = append(out, rs...)
	}
	return out, nil
}

// Converged waits until every host reaches every other over all spines, in
// both families, and returns how long that took.
func (l *Lab) Converged(ctx context.Context) (time.Duration, error) {
	start := time.Now()
	err := machines.Wait{Every: 20 * time.Millisecond, Timeout: machines.Forever}.Retry(ctx, func() error {
		missing, err := l.missing()
		if err != nil || missing == "" {
			return machines.Final(err)
		}
		return status.Errorf(status.Timeout, "the fabric has not converged: %s", missing)
	})
	return time.Since(start), err
}

func (l *Lab) missing() (string, error) {
	for _, from := range l.Topology.Nodes {
		if from.Spine {
			continue
		}
		hops, err := l.Hops(from.Name)
		if err != nil {
			return "", err
		}
		for _, to := range l.Topology.Nodes {
			for _, a := range to.Addrs {
				if n := hops[netip.PrefixFrom(a, a.BitLen())]; !to.Spine && to.Name != from.Name && n != l.cfg.Spines {
					return fmt.Sprintf("%s has %d of %d next hops to %v", from.Name, n, l.cfg.Spines, a), nil
				}
			}
		}
	}
	return "", nil
}

// LinkDown takes a host's link to a spine down.
func (l *Lab) LinkDown(host, spine int) error { return l.setLink(host, spine, false) }

// LinkUp undoes LinkDown.
func (l *Lab) LinkUp(host, spine int) error { return l.setLink(host, spine, true) }

func (l *Lab) setLink(host, spine int, up bool) error {
	nl := l.nodes[fmt.Sprintf("host-%d", host)].nl
	k, err := nl.LinkByName(fmt.Sprintf("s%d", spine))
	if err != nil {
		return fmt.Errorf("host-%d has no link to spine-%d: %w", host, spine, err)
	}
	if up {
		return nl.LinkSetUp(k)
	}
	return nl.LinkSetDown(k)
}

// Silence makes a spine drop all incoming and outgoing packets. Its links stay up.
func (l *Lab) Silence(spine int) error {
	return l.nft(spine, "table inet cut {\n chain in {\n type filter hook prerouting priority -300; policy drop;\n }\n chain out {\n type filter hook output priority -300; policy drop;\n }\n}\n")
}

// DropData makes a spine drop forwarded packets but still answer its own, which no routing protocol
// detects.
func (l *Lab) DropData(spine int) error {
	return l.nft(spine, "table inet cut {\n chain pass {\n type filter hook forward priority -300; policy drop;\n }\n}\n")
}

// narrowBytes is the largest packet that a narrow spine forwards.
const narrowBytes = 1400

// Narrow makes a spine silently drop large forwarded packets: an MTU black hole that small packets
// do not reveal.
func (l *Lab) Narrow(spine int) error {
	// Between namespaces the kernel forwards many segments as one GSO packet, which the rule would
	// drop as too large.
	for _, c := range l.Topology.Cables {
		n := l.nodes[c.Host]
		k, err := n.nl.LinkByName(c.HostLink)
		if err != nil {
			return err
		}
		if err := n.nl.LinkSetGSOMaxSegs(k, 1); err != nil {
			return fmt.Errorf("%s: cannot disable segmentation offload: %w", c.Host, err)
		}
	}
	return l.nft(spine, fmt.Sprintf("table inet cut {\n chain pass {\n type filter hook forward priority -300;\n meta length > %d drop\n }\n}\n", narrowBytes))
}

// Heal undoes Silence, DropData and Narrow, if any is in effect.
func (l *Lab) Heal(spine int) error {
	return l.nft(spine, "table inet cut {\n}\ndelete table inet cut\n")
}

func (l *Lab) nft(spine int, rules string) error {
	n := l.nodes[fmt.Sprintf("spine-%d", spine)]
	if n == nil {
		return status.Errorf(status.NotFound, "the lab has no spine %d", spine)
	}
	return n.nft(rules)
}

func (n *node) nft(rules string) error {
	if err := n.thread.Do(func() error { return machines.Nft(rules) }); err != nil {
		return fmt.Errorf("on %s: %w", n.name, err)
	}
	return nil
}
