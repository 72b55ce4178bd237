// Package link opens TCP connections between storage addresses over any working path, and closes
// connections whose path has failed.
//
// It provides dialling and listening, socket options and optional TLS. Paths probes each address of
// a peer for reachability, latency and MTU (paths.go, mtu.go), and a monitor closes connections whose data
// is no longer acknowledged (stall_monitor.go). The package does no framing and does not reconnect:
// the owner of a closed connection dials again and gets another path.
//
// An address is "host:port", or a comma-separated list of one peer's addresses: first the stable
// address, which routing reaches over any spine, then one address per plane.
package link

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// UserTimeoutMs is how long sent data may remain unacknowledged before the kernel drops the
// connection (TCP_USER_TIMEOUT). That includes data which waits because the peer does not read, so a
// connection that is not simply dialled again needs a longer timeout.
const UserTimeoutMs = 1200

// DefaultTimeout bounds a dial, with its TLS handshake and without the lookup of names.
const DefaultTimeout = 2 * time.Second

// stagger is the delay before the next candidate is tried in parallel with the running attempts. A
// repeated attempt on the same address can take another path if routing has several.
const stagger = 40 * time.Millisecond

// maxTries limits the concurrent attempts of one dial.
const maxTries = 12

// Dialer opens connections. The zero value dials plain TCP from any address.
type Dialer struct {
	LocalAddr netip.Addr    // source address; the zero value lets the kernel, or Paths, choose
	TLS       *tls.Config   // nil: plain
	Timeout   time.Duration // from the moment that the names are resolved; 0: DefaultTimeout
	DSCP      int           // class of service, 0 to 63
	Paths     *Paths        // probed state of the paths; nil: none
	Prefer    uint64        // spreads dialers with different values over equally good paths

	UserTimeout time.Duration // 0: UserTimeoutMs; the stall monitor still notices a failed path

	mss int // for connections without Paths; 0: the kernel's default
}

// controlMSS keeps packets within 1,280 bytes, which every path carries.
const controlMSS = 1200

// DialControl opens a connection for remote procedure calls. Both of its ends send only small
// packets. Linux does not apply tcp_mtu_probing to the first packets of an accepted connection, so a
// path that drops jumbo frames would stall a large reply, and the dialling side would see no fault.
func DialControl(ctx context.Context, addr string) (net.Conn, error) {
	return Dialer{mss: controlMSS}.Dial(ctx, addr)
}

// candidate is one path to a peer that a dial can try.
type candidate struct {
	addr  string
	local netip.Addr
	mss   int   // 0: the kernel's default
	path  *path // nil: not probed

	measured bool // mss follows from probes
}

// SplitAddrs returns the addresses of one peer.
func SplitAddrs(list string) []string {
	out := strings.Split(list, ",")
	for i := range out {
		out[i] = strings.TrimSpace(out[i])
	}
	return out
}

// CheckAddrs returns a status.Invalid error unless list has one to eight distinct "host:port"
// addresses.
func CheckAddrs(list string) error {
	seen := map[string]bool{}
	for _, a := range SplitAddrs(list) {
		host, port, err := net.SplitHostPort(a)
		if err != nil || host == "" || port == "" {
			return status.Errorf(status.Invalid, "%q is not host:port", a)
		}
		if seen[a] {
			return status.Errorf(status.Invalid, "%s is listed twice", a)
		}
		seen[a] = true
	}
	if len(seen) > maxAddrs {
		return status.Errorf(status.Invalid, "too many addresses: %d, a host can have at most %d", len(seen), maxAddrs)
	}
	return nil
}

// maxAddrs bounds the addresses of one peer.
const maxAddrs = 8

// Dial connects to one of the addresses in addr. It starts with the best known path, and tries the
// next ones in parallel if there is no prompt answer. Its errors are status.Unavailable.
func (d Dialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	resolved, err := resolveAll(ctx, addr) // a slow name server says nothing about the peer
	if err != nil {
		return nil, status.Errorf(status.Unavailable, "cannot connect to %s: %w", addr, err)
	}
	timeout := d.Timeout
	if timeout <= 0 {
		timeout = DefaultTimeout
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	ways := d.candidates(ctx, addr, resolved)
	c, err := d.race(ctx, ways)
	if err != nil {
		if !errors.Is(ctx.Err(), context.Canceled) && !errors.Is(err, syscall.ECONNREFUSED) {
			for _, w := range ways {
				suspects.remove(ipOf(w.addr))
			}
		}
		return nil, status.Errorf(status.Unavailable, "cannot connect to %s: %w", addr, err)
	}
	if d.TLS == nil {
		return c, nil
	}
	conf := d.TLS
	if conf.ServerName == "" && !conf.InsecureSkipVerify {
		host, _, err := net.SplitHostPort(SplitAddrs(addr)[0])
		if err != nil {
			return nil, closeAfter(c, status.Errorf(status.Invalid, "address %q is not host:port: %w", addr, err))
		}
		conf = conf.Clone()
		conf.ServerName = host
	}
	tc := tls.Client(c, conf)
	if err := tc.HandshakeContext(ctx); err != nil {
		return nil, closeAfter(c, status.Errorf(status.Unavailable, "TLS with %s failed: %w", addr, err))
	}
	return tc, nil
}

// candidates returns the ways to a peer, best first: its probed paths, and then the rest of its resolved
// addresses.
func (d Dialer) candidates(ctx context.Context, addr string, resolved []string) (ways []candidate) {
	if d.Paths != nil {
		d.Paths.measure(ctx, addr)
		ways = d.Paths.order(addr, d.Prefer)
	}
	if len(ways) < 2 { // otherwise all its addresses are probed
		for _, a := range resolved {
			if len(ways) == 0 || ways[0].addr != a {
				ways = append(ways, candidate{addr: a, local: d.LocalAddr, mss: d.mss})
			}
		}
	}
	for i, w := range ways {
		if !w.measured && suspects.has(ipOf(w.addr)) {
			ways[i].mss = controlMSS
		}
	}
	return ways
}

type attempt struct {
	way int
	c   *Conn
	err error
}

// race dials the candidates at staggered intervals, and then retries those that have not answered,
// until one connects or all have failed.
func (d Dialer) race(ctx context.Context, ways []candidate) (*Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan attempt)
	running, failed, errs := 0, make([]bool, len(ways)), []error(nil)
	try := func(i int) {
		running++
		go func() {
			c, err := d.dialOne(ctx, ways[i])
			results <- attempt{i, c, err}
		}()
	}
	// Attempts still running on return are cancelled, and late connections are discarded.
	defer func() {
		cancel()
		go func() {
			for range running {
				if late := <-results; late.c != nil {
					late.c.abort()
				}
			}
		}()
	}()
	next, tries := 0, 0
	t := time.NewTicker(stagger)
	defer t.Stop()
	start := func() {
		for range ways {
			i := next % len(ways)
			next++
			if !failed[i] {
				tries++
				try(i)
				return
			}
		}
	}
	start()
	for {
		select {
		case r := <-results:
			running--
			if r.err == nil {
				return r.c, nil
			}
			errs = append(errs, r.err)
			failed[r.way] = true
			if next < len(ways) {
				start()
			} else if running == 0 {
				return nil, errors.Join(errs...)
			}
		case <-t.C:
			if tries < maxTries {
				start()
			}
		case <-ctx.Done():
			return nil, errors.Join(append(errs, errors.New("no answer"))...)
		}
	}
}

// dialOne dials one candidate.
func (d Dialer) dialOne(ctx context.Context, w candidate) (*Conn, error) {
	nd := net.Dialer{KeepAliveConfig: keepAlive(), Control: func(_, _ string, raw syscall.RawConn) error {
		return control(raw, func(fd int) error {
			if w.mss > 0 {
				if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_MAXSEG, w.mss); err != nil {
					return fmt.Errorf("set TCP_MAXSEG: %w", err)
				}
			}
			return setDSCP(fd, d.DSCP)
		})
	}}
	local := w.local
	if !local.IsValid() {
		local = sourceFor(ctx, w.addr)
	}
	if local.IsValid() {
		nd.LocalAddr = &net.TCPAddr{IP: local.AsSlice(), Zone: local.Zone()}
	}
	nc, err := nd.DialContext(ctx, "tcp", w.addr)
	if err != nil {
		return nil, err
	}
	tc := nc.(*net.TCPConn) // "tcp" always yields a TCPConn
	if err := tune(tc, 0, d.UserTimeout); err != nil {
		return nil, closeAfter(nc, err)
	}
	c, err := monitored(tc, w)
	if err != nil {
		return nil, closeAfter(nc, err)
	}
	return c, nil
}

func keepAlive() net.KeepAliveConfig {
	return net.KeepAliveConfig{Enable: true, Idle: time.Second, Interval: time.Second, Count: 1}
}

// Pinged declares that the dialling side sends its own pings, however rarely. TCP keepalives then
// start only after 40 s of silence, because a host has thousands of such connections.
func Pinged(c net.Conn) error {
	tc, ok := c.(interface {
		SetKeepAliveConfig(net.KeepAliveConfig) error
	})
	if !ok {
		return nil
	}
	seldom := keepAlive()
	seldom.Idle = 40 * time.Second
	return tc.SetKeepAliveConfig(seldom)
}

func tune(tc *net.TCPConn, dscp int, userTimeout time.Duration) error {
	if err := tc.SetNoDelay(true); err != nil {
		return fmt.Errorf("set TCP_NODELAY: %w", err)
	}
	raw, err := tc.SyscallConn()
	if err != nil {
		return fmt.Errorf("access the socket: %w", err)
	}
	return control(raw, func(fd int) error {
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, cmp.Or(int(userTimeout.Milliseconds()), UserTimeoutMs)); err != nil {
			return fmt.Errorf("set TCP_USER_TIMEOUT: %w", err)
		}
		return setDSCP(fd, dscp)
	})
}

// setDSCP marks the socket's packets. The DSCP occupies the upper six bits of the field.
func setDSCP(fd, dscp int) error {
	if dscp == 0 {
		return nil
	}
	family, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN)
	if err != nil {
		return fmt.Errorf("read SO_DOMAIN: %w", err)
	}
	if family == unix.AF_INET6 {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_TCLASS, dscp<<2)
	} else {
		err = unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TOS, dscp<<2)
	}
	if err != nil {
		return fmt.Errorf("set the class of service: %w", err)
	}
	return nil
}

// control runs f on a socket's descriptor.
func control(raw syscall.RawConn, f func(fd int) error) error {
	var err error
	if cerr := raw.Control(func(fd uintptr) { err = f(int(fd)) }); cerr != nil {
		return fmt.Errorf("access the socket: %w", cerr)
	}
	return err
}

// closeAfter closes c because of err and reports both.
func closeAfter(c net.Conn, err error) error {
	if cerr := c.Close(); cerr != nil {
		return fmt.Errorf("%w (and closing it: %v)", err, cerr)
	}
	return err
}
