package link

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
)

// A machine that has several addresses in one subnet connects from the oldest. During a change of
// address, that is the one about to be removed, which would stall all of a daemon's connections at
// once. A daemon therefore connects from its own address instead.

// ownSource is the process's own address with its subnet, if the machine has another address there.
var ownSource atomic.Pointer[netip.Prefix]

// PreferSource makes this process connect from the first address of a listen address list, wherever
// the kernel would choose another address of the same subnet.
func PreferSource(listen string) {
	own, err := resolveOne(context.Background(), SplitAddrs(listen)[0])
	if err != nil { // listening reports it
		return
	}
	addrs, _ := net.InterfaceAddrs() // without them, the kernel chooses
	var all []netip.Prefix
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p)
		}
	}
	ownSource.Store(sharedSubnet(ipOf(own[0]).Unmap(), all))
}

// sharedSubnet returns own with its subnet, if another of the machine's addresses is in it.
func sharedSubnet(own netip.Addr, all []netip.Prefix) *netip.Prefix {
	for _, p := range all {
		if p.Addr() == own && !own.IsLoopback() && slices.ContainsFunc(all, func(o netip.Prefix) bool { return o.Addr() != own && p.Contains(o.Addr()) }) {
			return &p
		}
	}
	return nil
}

// sourceFor returns the address from which to connect to addr, or the zero value to let the kernel choose.
func sourceFor(ctx context.Context, addr string) (source netip.Addr) {
	own := ownSource.Load()
	if own == nil {
		return source
	}
	route, err := (&net.Dialer{}).DialContext(ctx, "udp", addr)
	if err != nil {
		return source
	}
	defer route.Close() //nolint:errcheck // nothing was sent
	if own.Contains(route.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()) {
		return own.Addr()
	}
	return source
}
