package config

import (
	"context"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/netplane/resolve"
)

// Debian maps a machine's own name to 127.0.1.1 in /etc/hosts. A daemon that is configured
// with that name listens on loopback, where the other machines do not find it.

// resolveWait bounds the lookups of one check.
const resolveWait = 3 * time.Second

// resolver returns the addresses of a name, or none.
type resolver func(ctx context.Context, name string) []netip.Addr

func systemResolver(ctx context.Context, name string) []netip.Addr {
	addrs, _ := resolve.Host(ctx, name) // listening or dialing reports an unknown name
	return addrs
}

// OnLoopback explains which of the node's own names resolve to loopback although its peers
// are on other machines.
func (c *MetaNode) OnLoopback() []string {
	var peers []string
	for _, p := range c.Peers {
		peers = append(peers, p.API)
	}
	if t, err := keyring.ReadTicket(c.JoinToken); err == nil { // a node that is added lists no peers
		for _, d := range t.Doors {
			peers = append(peers, d.Addr)
		}
	}
	return onLoopback(systemResolver, []listener{{"api", c.API}, {"raft", c.Raft}}, peers)
}

// OnLoopback is the same for a host and its metadata nodes.
func (c *Host) OnLoopback() []string {
	return onLoopback(systemResolver, []listener{{"data", c.Data}, {"control", c.Control}, {"guard", c.Guard}}, c.Meta)
}

func onLoopback(lookup resolver, own []listener, peers []string) (problems []string) {
	ctx, cancel := context.WithTimeout(context.Background(), resolveWait)
	defer cancel()
	keys := map[string][]string{} // by name
	for _, l := range own {
		for _, name := range hostsOf(l.addr) {
			if _, err := netip.ParseAddr(name); err != nil {
				keys[name] = append(keys[name], l.key)
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(keys)) {
		addr := resolve.Listening(lookup(ctx, name))
		if !addr.IsLoopback() {
			continue
		}
		for _, peer := range hostsOf(peers...) {
			if at := resolve.Listening(lookup(ctx, peer)); at.IsValid() && !at.IsLoopback() {
				problems = append(problems, fmt.Sprintf("the name %s (%s) resolves to the loopback address %s here, which %s cannot reach: give it this machine's network address in /etc/hosts, or configure IP addresses", name, strings.Join(keys[name], ", "), addr, peer))
				break
			}
		}
	}
	return problems
}

// hostsOf returns the host parts of address lists.
func hostsOf(lists ...string) (hosts []string) {
	for _, list := range lists {
		for _, a := range link.SplitAddrs(list) {
			if host, _, err := net.SplitHostPort(a); err == nil && host != "" {
				hosts = append(hosts, host)
			}
		}
	}
	return hosts
}

// IsLoopback reports whether addr is a single loopback address with a port. No network lies between
// hosts with such addresses, so they neither send nor answer probes.
func IsLoopback(addr string) bool {
	at, err := netip.ParseAddrPort(addr)
	return err == nil && at.Addr().IsLoopback()
}
