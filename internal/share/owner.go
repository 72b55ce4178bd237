// Package share divides a daemon's resources among its callers, so that none can use up what the
// others need.
//
// A [Pool] bounds what is held at one time, a [Pacer] bounds a rate, and [Victim] chooses what a
// full cache evicts. The package does not know who a caller is: netplane/keyring maps credentials
// to owners.
package share

import (
	"net"
	"net/netip"
)

// Class determines the size of an owner's share.
type Class uint8

// Hosts and administrators have a total of their own, which the other classes cannot touch.
const (
	Ordinary Class = iota // a tenant, a viewer or an address: Limit.Each
	Operator              // half of the total
	Host                  // half of the separate total
	Admin                 // all of the separate total
)

// Owner is a caller, or a group of callers that count together.
type Owner struct {
	Name  string // as it appears in errors
	Class Class
}

// Address returns the owner for an unauthenticated client at addr, which may have a port. An IPv6
// address counts as its /64, because one machine usually has all of it.
func Address(addr string) Owner {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	if ip, err := netip.ParseAddr(addr); err == nil {
		if ip = ip.Unmap(); ip.Is4() || ip.IsLinkLocalUnicast() { // all neighbors share the link-local prefix
			addr = ip.String()
		} else {
			addr = netip.PrefixFrom(ip, 64).Masked().String()
		}
	}
	return Owner{Name: "address " + addr}
}

// Victim returns the index of the item to evict from a full list: the first item of the owner that
// has the most. It returns -1 if the list is empty.
func Victim[T any, K comparable](items []T, owner func(T) K) int {
	held := map[K]int{}
	for _, it := range items {
		held[owner(it)]++
	}
	victim, most := -1, 0
	for i, it := range items {
		if n := held[owner(it)]; n > most {
			victim, most = i, n
		}
	}
	return victim
}
