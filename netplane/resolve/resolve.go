// Package resolve looks up the host names of a cluster's machines, quickly even if name servers fail.
//
// The system's resolver waits 5 s for a silent name server before it asks the next, at every lookup.
// That is longer than a volume waits for a replica. This package asks the next server after 100 ms,
// and falls back to a name's last known addresses if none answers. The search domains, /etc/hosts and
// the protocol are left to package net.
package resolve

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	nextServerAfter = 100 * time.Millisecond
	staleAfter      = 50 * time.Millisecond // how long a lookup may take before the last known addresses are used
	freshFor        = time.Second           // an answer serves all the volumes that reconnect at once
	lookupTimeout   = 30 * time.Second
	maxServers      = 3 // as in resolv.conf(5)
	maxNames        = 4096
)

// resolver remembers the answers of name servers.
type resolver struct {
	// backups returns the name servers to ask if the system's lookup is slow.
	backups func() []string
	// ask queries one server, or all in the system's way if server is empty.
	ask func(ctx context.Context, server, name string) ([]netip.Addr, error)

	mu    sync.Mutex        // guards names and its entries
	names map[string]*entry // ≤ maxNames
}

type entry struct {
	addrs    []netip.Addr // the last answer
	answered time.Time
	running  *lookup // nil: none
}

// lookup outlives its callers, so that a slow answer serves their next attempt.
type lookup struct {
	began time.Time
	done  chan struct{} // closed when the fields below are set
	addrs []netip.Addr
	err   error
}

var system = resolver{backups: backupServers, ask: askServer, names: map[string]*entry{}}

// Host returns the addresses of a host name or an IP address: at least one, or an error. The caller must
// not change them.
func Host(ctx context.Context, name string) ([]netip.Addr, error) { return system.host(ctx, name) }

// Known is like Host, but does not wait: it returns the last known addresses, if any, and refreshes them
// in the background.
func Known(name string) []netip.Addr {
	addrs, _ := system.begin(name)
	return addrs
}

// Listening returns the address that a listener picks from a name's addresses: the first IPv4 one, if any.
func Listening(addrs []netip.Addr) netip.Addr {
	if len(addrs) == 0 {
		return netip.Addr{}
	}
	return addrs[max(0, slices.IndexFunc(addrs, func(a netip.Addr) bool { return a.Unmap().Is4() }))].Unmap()
}

func (r *resolver) host(ctx context.Context, name string) ([]netip.Addr, error) {
	last, l := r.begin(name)
	if l == nil {
		return last, nil
	}
	var stale <-chan time.Time
	if last != nil {
		stale = time.After(staleAfter - time.Since(l.began))
	}
	select {
	case <-l.done:
		if dns, is := errors.AsType[*net.DNSError](l.err); l.err == nil || last == nil || is && dns.IsNotFound {
			return l.addrs, l.err
		}
		return last, nil
	case <-stale:
		return last, nil
	case <-ctx.Done():
		return nil, &net.DNSError{UnwrapErr: ctx.Err(), Err: "no name server has answered", Name: name, IsTimeout: true}
	}
}

// begin returns the last known addresses and, unless they are fresh, a running lookup.
func (r *resolver) begin(name string) ([]netip.Addr, *lookup) {
	if addr, err := netip.ParseAddr(name); err == nil {
		return []netip.Addr{addr.Unmap()}, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	e := r.names[name]
	if e == nil {
		if len(r.names) >= maxNames {
			clear(r.names)
		}
		e = &entry{}
		r.names[name] = e
	}
	if e.running == nil && time.Since(e.answered) >= freshFor {
		l := &lookup{began: time.Now(), done: make(chan struct{})}
		e.running = l
		go func() {
			defer close(l.done)
			l.addrs, l.err = r.race(name)
			r.mu.Lock()
			defer r.mu.Unlock()
			if e.running = nil; l.err == nil {
				e.addrs, e.answered = l.addrs, time.Now()
			}
		}()
	}
	return e.addrs, e.running
}

// race runs the system's lookup, and meanwhile asks one backup server after the other. Only their
// successes count, because a backup may be a public server that does not know the cluster's names.
func (r *resolver) race(name string) ([]netip.Addr, error) {
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	type answer struct {
		addrs []netip.Addr
		err   error
	}
	answers := make(chan answer, 1+maxServers)
	ask := func(server string) {
		if addrs, err := r.ask(ctx, server, name); err == nil || server == "" {
			answers <- answer{addrs, err}
		}
	}
	go ask("")
	for backups := r.backups(); len(backups) > 0; backups = backups[1:] {
		select {
		case a := <-answers:
			return a.addrs, a.err
		case <-time.After(nextServerAfter):
			go ask(backups[0])
		}
	}
	a := <-answers
	return a.addrs, a.err
}

func askServer(ctx context.Context, server, name string) ([]netip.Addr, error) {
	r := net.DefaultResolver
	if server != "" {
		r = &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, server)
		}}
	}
	addrs, err := r.LookupNetIP(ctx, "ip", name)
	for i, a := range addrs {
		addrs[i] = a.Unmap()
	}
	return addrs, err
}

func backupServers() []string {
	conf, _ := os.ReadFile("/etc/resolv.conf") // without it, there are none
	return backupsIn(string(conf))
}

// backupsIn returns the name servers of a resolv.conf that the system's lookup may not ask first.
func backupsIn(conf string) []string {
	var servers []string
	rotate := false
	for line := range strings.Lines(conf) {
		switch f := strings.Fields(line); {
		case len(f) < 2:
		case f[0] == "options":
			rotate = rotate || slices.Contains(f, "rotate")
		case f[0] == "nameserver" && len(servers) < maxServers:
			if addr, err := netip.ParseAddr(f[1]); err == nil {
				servers = append(servers, netip.AddrPortFrom(addr, 53).String())
			}
		}
	}
	if len(servers) < 2 {
		return nil
	}
	if rotate {
		return servers
	}
	return servers[1:]
}
