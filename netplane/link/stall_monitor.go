// This file implements the monitor that closes connections whose path has failed.

package link

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/proto/status"
)

// The stall monitor checks every dialled connection and closes those whose path has stopped
// working. It uses the TCP acknowledgements that the kernel has received: a peer whose process
// hangs still acknowledges, while a broken path does not. The owner of a closed connection redials
// over another path, which takes milliseconds, whereas waiting for routing to converge can take
// seconds.
//
// The monitor counts its own checks rather than elapsed time, so that a process that was suspended
// does not blame its paths. It sleeps while no connection has data in flight; the next write sets
// its timer.
const (
	lookEvery = 50 * time.Millisecond
	// stillLooks checks without progress close a connection. That is 500 ms: longer than the
	// retransmission of one lost packet (200 ms), and half the time for which a volume tolerates a
	// stalled replica.
	stillLooks = 10
	// doubtLooks checks suffice if the probes show that this path is silent while another path to
	// the same peer works.
	doubtLooks = 4
	// The probes are ignored while acknowledgements keep arriving without progress, which happens
	// when large packets are lost and small ones are not.
	freshAckMs = 300
)

// Conn is a dialled TCP connection watched by the stall monitor.
type Conn struct {
	*loop.Conn
	tcp  *net.TCPConn // closed when the socket moves to a loop
	raw  syscall.RawConn
	way  candidate
	why  atomic.Pointer[error] // why the monitor closed the connection
	gone sync.Once

	writing atomic.Int32 // writes in progress
	wrote   atomic.Bool  // written to since the monitor's last check

	// Owned by the monitor's goroutine.
	counted segments
	acked   uint64
	still   int
	waits   bool // data was unacknowledged at the last check

}

// SetKeepAliveConfig sets the socket's TCP keepalives, for [Pinged]. It returns net.ErrClosed once the
// socket has moved to a loop.
func (c *Conn) SetKeepAliveConfig(cfg net.KeepAliveConfig) error {
	return c.tcp.SetKeepAliveConfig(cfg)
}

var monitor = stallMonitor{conns: map[*Conn]struct{}{}, timer: time.NewTimer(lookEvery)}

// stallMonitor watches all dialled connections. There is one per process.
type stallMonitor struct {
	timer    *time.Timer
	sleeping atomic.Bool // the timer is not set

	mu      sync.Mutex // guards the fields below
	conns   map[*Conn]struct{}
	running bool
}

// wake schedules a check if the monitor is sleeping. That takes lookEvery on average, and coincides with the
// process's other timers, so that the check after a ping costs no wake-up.
func (g *stallMonitor) wake() {
	if g.sleeping.Load() && g.sleeping.CompareAndSwap(true, false) {
		g.timer.Reset(linux.UntilNext(2 * lookEvery))
	}
}

func monitored(tc *net.TCPConn, way candidate) (*Conn, error) {
	lc := loop.NewConn(tc)
	raw, err := lc.SyscallConn()
	if err != nil {
		return nil, fmt.Errorf("access the socket: %w", err)
	}
	c := &Conn{Conn: lc, tcp: tc, raw: raw, way: way}
	if way.path != nil {
		way.path.conns.Add(1)
	}
	g := &monitor
	g.mu.Lock()
	defer g.mu.Unlock()
	g.conns[c] = struct{}{}
	if !g.running {
		g.running = true
		g.sleeping.Store(false)
		g.timer.Reset(lookEvery)
		go g.run()
	}
	return c, nil
}

// run checks the connections periodically until none is left.
func (g *stallMonitor) run() {
	var all []*Conn
	for range g.timer.C {
		g.mu.Lock()
		all = slices.AppendSeq(all[:0], maps.Keys(g.conns))
		g.running = len(all) > 0
		g.mu.Unlock()
		if len(all) == 0 {
			return
		}
		for _, c := range all {
			if c.wrote.Swap(false) || c.busy() {
				if err := c.check(); err != nil {
					c.giveUp(err)
				}
			}
		}
		g.sleeping.Store(true)
		// This includes a write that began before it could see that the monitor sleeps.
		if slices.ContainsFunc(all, (*Conn).busy) {
			g.sleeping.Store(false)
			g.timer.Reset(lookEvery)
		}
		clear(all)
	}
}

// busy reports whether the connection has, or may have, data in flight.
func (c *Conn) busy() bool { return c.waits || c.writing.Load() > 0 || c.wrote.Load() }

// check returns the reason to abandon the connection, or nil.
func (c *Conn) check() error {
	var info *unix.TCPInfo
	if err := control(c.raw, func(fd int) (err error) {
		info, err = unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		return err
	}); err != nil {
		c.waits = false
		return nil // closed in the meantime
	}
	// Unsent bytes despite an open window mean that the local kernel has no route for them. A
	// closed window means that the peer's process is not reading, which is not a path failure.
	c.waits = info.Unacked > 0 || info.Notsent_bytes > 0 && info.Snd_wnd > info.Snd_mss
	if !c.waits || info.Bytes_acked != c.acked {
		c.countLoss(info)
		c.acked, c.still = info.Bytes_acked, 0
		return nil
	}
	c.still++
	limit := stillLooks
	if info.Last_ack_recv >= freshAckMs && c.way.path.doubtful() {
		limit = doubtLooks
	}
	if c.still < limit {
		return nil
	}
	c.way.stalled()
	return status.Errorf(status.Timeout, "path to %v: nothing was acknowledged for %v", c.RemoteAddr(), time.Duration(c.still)*lookEvery)
}

// giveUp closes the connection. Its reader and writer receive err.
func (c *Conn) giveUp(err error) {
	c.why.CompareAndSwap(nil, &err)
	c.abort()
}

// abort closes the connection and discards undelivered data.
func (c *Conn) abort() {
	_ = control(c.raw, func(fd int) error { // fails harmlessly if the socket is already closed
		return unix.SetsockoptLinger(fd, unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
	})
	_ = c.Close()
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.gone.Do(func() {
		monitor.mu.Lock()
		delete(monitor.conns, c)
		monitor.mu.Unlock()
		monitor.wake() // the monitor exits with the last connection
		if c.way.path != nil {
			c.way.path.conns.Add(-1)
		}
	})
	if err := c.Conn.Close(); err != nil && c.why.Load() == nil {
		return err
	}
	return nil // the monitor has already closed it
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	return n, c.cause(err)
}

// Write implements net.Conn.
func (c *Conn) Write(b []byte) (int, error) {
	c.begin()
	n, err := c.Conn.Write(b)
	c.end()
	return n, c.cause(err)
}

// begin and end bracket every write.
func (c *Conn) begin() {
	c.writing.Add(1)
	monitor.wake()
}

func (c *Conn) end() {
	c.wrote.Store(true)
	c.writing.Add(-1)
}

// SyscallConn implements syscall.Conn.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return rawConn{c.raw, c}, nil }

// rawConn reports to the monitor the writes that bypass Conn.Write.
type rawConn struct {
	syscall.RawConn
	c *Conn
}

func (r rawConn) Write(f func(fd uintptr) bool) error {
	r.c.begin()
	defer r.c.end()
	return r.RawConn.Write(f)
}

// cause replaces a "closed" error with the monitor's reason for closing.
func (c *Conn) cause(err error) error {
	if err != nil {
		if why := c.why.Load(); why != nil {
			return *why
		}
	}
	return err
}
