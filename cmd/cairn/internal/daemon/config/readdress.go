// This file changes addresses in the text of a configuration file, and keeps everything else.

package config

import (
	"cmp"
	"net"
	"net/netip"
	"regexp"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/status"
)

var dnsName = lazy.Regexp(`^([a-zA-Z0-9][a-zA-Z0-9-]*\.)*[a-zA-Z][a-zA-Z0-9-]*$`)

// MachineAddress checks an IP address or host name at which other machines are to reach this one,
// and returns its usual spelling.
func MachineAddress(address string) (string, error) {
	ip, err := netip.ParseAddr(strings.Trim(address, "[]"))
	switch {
	case err == nil && !ip.IsUnspecified() && !ip.IsMulticast():
		return ip.String(), nil
	case dnsName().MatchString(address):
		return address, nil
	}
	return "", status.Errorf(status.Invalid, "%q is not the address of a machine: give one IP address or host name, without a port", address)
}

// MachineOf returns the host part of an address, or of the first in a list.
func MachineOf(addrs string) string {
	return append(hostsOf(addrs), "")[0]
}

// Moves maps listen addresses to their replacements.
type Moves map[string]string

func (m Moves) add(ls []listener, from, to string) {
	for _, l := range ls {
		for _, a := range link.SplitAddrs(l.addr) {
			host, port, _ := net.SplitHostPort(a)                                  // checked before
			private := l.key == "nbd_tcp.listen" && net.ParseIP(host).IsLoopback() // it may have no TLS
			if host == from && from != to && !private {
				m[a] = net.JoinHostPort(to, port)
			}
		}
	}
}

// MovesTo returns the changes that give a machine's daemons another address; either may be nil.
// Listeners on other networks stay where they are.
func MovesTo(address string, host *Host, node *MetaNode) Moves {
	m := Moves{}
	if node != nil {
		m.add(node.listeners(), MachineOf(node.API), address)
	}
	if host != nil {
		m.add(host.listeners(), MachineOf(host.Control), address)
	}
	return m
}

var addressWord = lazy.Regexp(`[^\s"',]+`)

// Apply replaces the addresses in a text.
func (m Moves) Apply(text string) string {
	return addressWord().ReplaceAllStringFunc(text, func(word string) string { return cmp.Or(m[word], word) })
}

var metaList = lazy.Regexp(`(?m)^([ \t]*meta[ \t]*=[ \t]*)\[(?:"[^"]*"|'[^']*'|#.*|[\s,])*\]`)

// WithMeta replaces the list of metadata nodes in the text of a host's configuration.
func WithMeta(text string, addrs []string) string {
	return setLine(text, metaList(), quoteList(addrs))
}

// quoteList returns a TOML array of strings.
func quoteList(values []string) string {
	var quoted []string
	for _, v := range values {
		quoted = append(quoted, quoteTOML(v))
	}
	return "[" + strings.Join(quoted, ", ") + "]"
}

// setLine replaces what follows the first group of a pattern.
func setLine(text string, line *regexp.Regexp, value string) string {
	return line.ReplaceAllString(text, "${1}"+strings.ReplaceAll(value, "$", "$$"))
}

// Listens returns the node's listen addresses.
func (c *MetaNode) Listens() []string { return addrsOf(c.listeners()) }

// Listens returns the listen addresses of the host and its fencing agent.
func (c *Host) Listens() []string { return addrsOf(c.listeners()) }

func addrsOf(ls []listener) (addrs []string) {
	for _, l := range ls {
		addrs = Union(addrs, link.SplitAddrs(l.addr))
	}
	return addrs
}
