// This file replaces the host names in addresses by IP addresses.

package link

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/cairnstore/cairn/netplane/resolve"
)

// otherNamesWait is how long a dial waits for a peer's other names once it has an address.
const otherNamesWait = 250 * time.Millisecond

// hasName reports whether addr has a host name. Package net reports an invalid address.
func hasName(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return false
	}
	_, err = netip.ParseAddr(host)
	return err != nil
}

// resolveOne returns the IP addresses of one "host:port", each with the port. The first is the one on
// which a daemon with that address listens.
func resolveOne(ctx context.Context, addr string) ([]string, error) {
	if !hasName(addr) {
		return []string{addr}, nil
	}
	host, port, _ := net.SplitHostPort(addr) // checked by hasName
	ips, err := resolve.Host(ctx, host)
	if err != nil {
		return nil, err
	}
	first := resolve.Listening(ips)
	out := []string{net.JoinHostPort(first.String(), port)}
	for _, ip := range ips {
		if ip != first && len(out) < maxAddrs {
			out = append(out, net.JoinHostPort(ip.String(), port))
		}
	}
	return out, nil
}

// resolveAll returns the IP addresses of a peer. It fails only if it finds none.
func resolveAll(ctx context.Context, addrs string) ([]string, error) {
	list := SplitAddrs(addrs)
	if !slices.ContainsFunc(list, hasName) {
		return list, nil
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	found, errs, done := make([][]string, len(list)), make([]error, len(list)), make(chan int)
	for i, a := range list {
		go func() {
			found[i], errs[i] = resolveOne(ctx, a)
			done <- i
		}()
	}
	for range list {
		if errs[<-done] == nil {
			defer time.AfterFunc(otherNamesWait, cancel).Stop()
		}
	}
	if all := slices.Concat(found...); len(all) > 0 {
		return all, nil
	}
	return nil, errors.Join(errs...)
}

// knownAddr returns the IP address on which a peer listens, without waiting for a name server. It is
// invalid if the name has not been resolved yet.
func knownAddr(addr string) netip.AddrPort {
	if hasName(addr) {
		host, port, _ := net.SplitHostPort(addr) // checked by hasName
		addr = net.JoinHostPort(resolve.Listening(resolve.Known(host)).String(), port)
	}
	at, _ := netip.ParseAddrPort(addr)
	return at
}
