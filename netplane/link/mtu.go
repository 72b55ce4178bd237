// This file finds the size of the packets that pass a path, and chooses the segment size of connections.

package link

import (
	"context"
	"maps"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// packetSizes lists the MTUs to probe: jumbo frames, Ethernet, a tunnel over Ethernet, and the IPv6
// minimum.
var packetSizes = []int{9000, 1500, 1400, minPacket}

const (
	minPacket = 1280
	// measureWait is how long a dial waits for the measurement of a peer's only path.
	measureWait = 100 * time.Millisecond
	// repeats is the number of measurements that follow, in case a large probe was lost by chance.
	repeats = 2
)

// headers returns the size of the IP and UDP headers of a probe.
func (w *path) headers() int {
	if w.remote.Addr().Is4() {
		return 28
	}
	return 48
}

// narrow reports whether the path carries only smaller packets than this host sends.
func (w *path) narrow() bool { return w.size > 0 && w.size < w.sendable }

// mss returns the TCP maximum segment size for the path, or 0 if the kernel's own value is right.
func (w *path) mss() int {
	if !w.narrow() {
		return 0
	}
	return w.size - w.headers() - 12 // a TCP header is that much longer
}

// probeMTU sends the large probes that are due after the small probe b, and lowers the path's MTU if they
// keep getting lost.
func (w *path) probeMTU(sock *net.UDPConn, b []byte) {
	hurt := w.hurt.Swap(false)
	if hurt {
		w.hurtAt = time.Now()
		w.sizeMiss = max(w.sizeMiss, smallRounds-hurtRounds)
	}
	switch {
	case w.only && (hurt || w.sent == 1):
		w.endMeasuring()
		w.measuring, w.measuringSince, w.repeat = make(chan struct{}), time.Now(), repeats
		w.probeSizes(sock, b)
	case w.only && w.known:
		w.repeat = max(0, w.repeat-1)
		w.probeSizes(sock, b)
	case !w.only && (hurt || w.sent%sizeEvery == 1):
		w.probeSizes(sock, b)
	}
	if w.size > 0 && w.missed <= 1 { // small probes get through
		if w.sizeMiss++; w.sizeMiss > smallRounds {
			if i := slices.IndexFunc(packetSizes, func(size int) bool { return size < w.size }); i >= 0 {
				w.size = packetSizes[i]
			}
			w.sizeMiss = smallRounds - hurtRounds
			w.probeSizes(sock, b)
		}
	}
}

// unsettled reports whether the path answers, but its MTU is in doubt.
func (w *path) unsettled() bool {
	return w.missed == 0 && (w.repeat > 0 || w.sizeMiss > 0 && w.size > minPacket)
}

// probeSizes discovers the path MTU with packets that must not be fragmented (RFC 8899), the largest
// first. Sizes that the local link rejects are ruled out.
func (w *path) probeSizes(sock *net.UDPConn, b []byte) {
	sizes := packetSizes
	if w.only {
		sizes = w.sizesOfRoute()
	}
	w.sendable = 0
	for _, size := range sizes {
		if _, err := sock.WriteToUDPAddrPort(b[:size-w.headers()], w.remote); err == nil && w.sendable == 0 {
			w.sendable = size
		}
	}
}

// sizesOfRoute returns the sizes to probe on a peer's only path. They start at the route's MTU, which need
// not be a usual one. While that size passes, no other is needed.
func (w *path) sizesOfRoute() []int {
	mtu := min(routeMTU(w.remote), maxProbe)
	if mtu < minPacket {
		return nil
	}
	if w.size = min(w.size, mtu); w.size == mtu && w.sizeMiss == 0 && w.measuring == nil {
		return []int{mtu}
	}
	return append([]int{mtu}, slices.DeleteFunc(slices.Clone(packetSizes), func(size int) bool { return size >= mtu })...)
}

// routeMTU returns the MTU that the kernel assumes towards an address, or 0 if it has no route.
func routeMTU(to netip.AddrPort) (mtu int) {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
	if err != nil {
		return 0
	}
	defer c.Close() //nolint:errcheck // nothing was sent
	level, option := unix.IPPROTO_IPV6, unix.IPV6_MTU
	if to.Addr().Is4() {
		level, option = unix.IPPROTO_IP, unix.IP_MTU
	}
	raw, err := c.SyscallConn()
	if err != nil || control(raw, func(fd int) (err error) { mtu, err = unix.GetsockoptInt(fd, level, option); return err }) != nil {
		return 0
	}
	return mtu
}

// passed records the reply to a large probe. The first reply to a new measurement is to the largest probe
// that passes, so it may also lower the MTU.
func (w *path) passed(size int) {
	if size >= w.size || w.measuring != nil {
		w.size, w.sizeMiss = size, 0
		w.endMeasuring()
	}
}

func (w *path) endMeasuring() {
	if w.measuring != nil {
		close(w.measuring)
		w.measuring = nil
	}
}

// measure measures a peer's only path if it is new or a connection has stalled on it, and waits briefly
// for the result. There is no other path to turn to, so the next connection must get the right segment size.
func (p *Paths) measure(ctx context.Context, addrs string) {
	p.mu.Lock()
	var done <-chan struct{}
	var left time.Duration
	if pr := p.peer(addrs); pr != nil && pr.paths[0].only {
		w := pr.paths[0]
		if w.sent == 0 || w.hurt.Load() {
			p.probe(w)
		}
		done, left = w.measuring, measureWait-time.Since(w.measuringSince)
	}
	p.mu.Unlock()
	if done == nil || left <= 0 {
		return
	}
	select {
	case <-done:
	case <-time.After(left):
	case <-ctx.Done():
	}
}

// suspects lists the machines to which connections use small segments unless probes have measured their
// path. The reason is that a connection has stalled, or that the probes of another port have found a
// low MTU. This serves peers that answer no probes, and the connections that have no Paths.
var suspects = suspectList{since: map[netip.Addr]time.Time{}}

type suspectList struct {
	mu    sync.Mutex
	since map[netip.Addr]time.Time // ≤ maxPeers; an entry is valid for forgetAfter
}

func ipOf(addr string) netip.Addr {
	at, _ := netip.ParseAddrPort(addr) // the zero value stands for this machine, as in ":7000"
	return at.Addr()
}

func (s *suspectList) add(ip netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.since, func(_ netip.Addr, at time.Time) bool { return time.Since(at) >= forgetAfter })
	if len(s.since) < maxPeers {
		s.since[ip] = time.Now()
	}
}

// remove ends the suspicion: large packets pass, or small ones do not pass either.
func (s *suspectList) remove(ip netip.Addr) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.since, ip)
}

func (s *suspectList) has(ip netip.Addr) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Since(s.since[ip]) < forgetAfter
}

// stalled records that a connection has stalled on this way.
func (w candidate) stalled() {
	w.path.failed()
	if w.mss != controlMSS { // otherwise the size of its packets was not the cause
		suspects.add(ipOf(w.addr))
	}
}
