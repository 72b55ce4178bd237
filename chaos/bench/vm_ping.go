package bench

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// pings pings an address continuously and records the replies.
type pings struct {
	fd   int
	to   *unix.SockaddrInet4
	stop chan struct{}
	wg   sync.WaitGroup

	mu    sync.Mutex // guards the fields below
	pongs []pong
	err   error
}

// pong is an echo reply. Its ttl identifies the guest; see vmGuest.address.
type pong struct {
	at  time.Time
	ttl byte
}

const pingEvery = 10 * time.Millisecond

// ICMP types, and field offsets from the start of the IPv4 header.
const (
	icmpEchoReply, icmpEcho = 0, 8
	ipTTL                   = 8
	ipHeader                = 20
)

// icmpSocket opens a raw ICMP socket with a receive timeout.
func icmpSocket(wait time.Duration) (int, error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, unix.IPPROTO_ICMP)
	if err != nil {
		return -1, fmt.Errorf("cannot open an ICMP socket: %w", err)
	}
	tv := unix.NsecToTimeval(wait.Nanoseconds())
	return fd, unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &tv)
}

func inet4(addr string) *unix.SockaddrInet4 {
	return &unix.SockaddrInet4{Addr: [4]byte(net.ParseIP(addr).To4())}
}

// icmp builds a packet with its checksum.
func icmp(kind byte, length int) []byte {
	p := make([]byte, length)
	p[0] = kind
	p[5] = 1 // the identifier; no other process pings in this namespace
	sum := uint32(0)
	for i := 0; i < length; i += 2 {
		sum += uint32(binary.BigEndian.Uint16(p[i:]))
	}
	binary.BigEndian.PutUint16(p[2:], ^uint16(sum+sum>>16))
	return p
}

func startPings(addr string) (*pings, error) {
	fd, err := icmpSocket(100 * time.Millisecond)
	if err != nil {
		return nil, err
	}
	p := &pings{fd: fd, to: inet4(addr), stop: make(chan struct{})}
	p.wg.Go(p.send)
	p.wg.Go(p.receive)
	return p, nil
}

func (p *pings) send() {
	t, packet := time.NewTicker(pingEvery), icmp(icmpEcho, 16)
	defer t.Stop()
	for {
		select {
		case <-p.stop:
			return
		case <-t.C:
		}
		// An unreachable guest causes errors, and shows as a gap in the replies.
		_ = unix.Sendto(p.fd, packet, 0, p.to)
	}
}

func (p *pings) receive() {
	b := make([]byte, 256)
	for {
		n, from, err := unix.Recvfrom(p.fd, b, 0)
		now := time.Now()
		select {
		case <-p.stop:
			return
		default:
		}
		if errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EINTR) {
			continue
		}
		p.mu.Lock()
		if err != nil {
			p.err = fmt.Errorf("pings: %w", err)
			p.mu.Unlock()
			return
		}
		if in, is := from.(*unix.SockaddrInet4); is && in.Addr == p.to.Addr && n > ipHeader && b[ipHeader] == icmpEchoReply {
			p.pongs = append(p.pongs, pong{now, b[ipTTL]})
		}
		p.mu.Unlock()
	}
}

// since returns the replies from t on.
func (p *pings) since(t time.Time) []pong {
	p.mu.Lock()
	defer p.mu.Unlock()
	first, _ := slices.BinarySearchFunc(p.pongs, t, func(a pong, t time.Time) int { return a.at.Compare(t) })
	return slices.Clone(p.pongs[first:])
}

// silence returns the longest gap between two replies, or since the last one.
func (p *pings) silence(from time.Time) (d time.Duration) {
	last := from
	for _, a := range p.since(from) {
		d, last = max(d, a.at.Sub(last)), a.at
	}
	return max(d, time.Since(last))
}

func (p *pings) close() error {
	close(p.stop)
	p.wg.Wait()
	return errors.Join(p.err, unix.Close(p.fd))
}
