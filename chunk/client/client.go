// Package client maintains one volume's connection to one store of a chunk server. Requests are
// sent in order, and replies are delivered in batches.
//
// A Link reconnects automatically, performs the Hello handshake, enforces the flow-control window
// (conn.go), detects a silent peer with pings (keepalive.go), and reports these events to its
// Handler. Local provides the same interface for a store in the same process. The package does not
// decide what a lost connection means, and neither resends nor reorders requests; chunk/volume does
// that.
package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/loop"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// Handler receives the events of a link. Its methods are called one at a time, mostly on an event
// loop, and should not block. The exception is Replies on a Local link, which is called by the goroutine that
// produces the reply, possibly concurrently and from inside Send. No method may close the link,
// because Close waits for it to return.
type Handler interface {
	// Up reports that connection gen is ready. Generations count up from 1.
	Up(gen uint64)
	// Down reports that connection gen is lost, along with its outstanding replies, and that it no
	// longer accesses any request.
	Down(gen uint64, why string)
	// Lost reports that an attempt to reach the store failed on every path. It is called at most
	// once between two connections, and the link keeps trying.
	Lost(why string)
	// Replies delivers replies. The link owns the slice; the handler owns the replies and their
	// contents.
	Replies(gen uint64, rs []*wire.Reply)
}

// Link is a connection to one store that reconnects automatically.
type Link interface {
	// Send sends requests in order. It never waits for the network, and has copied all it needs
	// when it returns. Requests are dropped unless gen is the live connection. Request.ID must be
	// unique among outstanding requests and must not be the maximum value. Only a Local link uses
	// Request.Into, because a late network reply must not land in a reused buffer.
	Send(gen uint64, reqs []*wire.Request)
	// Close closes the link and waits for its goroutines. Afterwards the link neither calls the
	// handler nor accesses any request.
	Close()
}

// Timeouts. A silent peer is detected at most 5 pings (1.5 s) after its last byte.
const (
	defaultPing    = 300 * time.Millisecond
	silentPings    = 4
	defaultAttempt = time.Second // one dial and Hello
	backoffFirst   = 10 * time.Millisecond
	backoffMax     = 500 * time.Millisecond
	quickEvery     = time.Second // a lost connection is redialed immediately, but at most this often
	// maxConnect is the timeout of the TCP handshake, which tries all paths repeatedly. A peer
	// whose kernel has not responded by then is unreachable.
	maxConnect = 500 * time.Millisecond
)

// defaultHold limits the bytes queued in a link: its outbox, and the requests held back by the
// window. A link that exceeds it closes its connection. The engine's own limit on operations in
// flight is lower.
const defaultHold = 256 << 20

// Config describes the chunk server to connect to.
type Config struct {
	Addr    string             // the chunk server's "host:port", or a comma-separated list with one per path (netplane/link)
	Cluster string             // must match the server's
	Host    string             // the host that runs the chunk server
	Volume  string             // selects the event loop (see loop.For)
	Keys    *keyring.Ring      // nil: plaintext
	Grants  func() []*pb.Grant // grants to present to the server; may be nil
	Dialer  link.Dialer        // source address and TLS; its Timeout defaults to Attempt
	Attempt time.Duration      // timeout of one dial and Hello (default 1 s)
	Ping    time.Duration      // ping interval (default 300 ms); a peer that is silent for 4 pings is dead
	Watch   *Watch             // pinger shared by many links, replacing Ping; nil: a private one
	// HoldBytes limits the bytes queued in this link (default 256 MiB).
	HoldBytes int
}

type dialed struct {
	cfg    Config
	h      Handler
	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{}

	mu   sync.Mutex // guards conn
	conn *conn      // live, between Up and Down
}

var _ Link = (*dialed)(nil)

var errClosed = errors.New("link closed")

// Dial returns a link that connects in the background.
func Dial(cfg Config, h Handler) Link {
	if cfg.Attempt <= 0 {
		cfg.Attempt = defaultAttempt
	}
	if cfg.Dialer.Timeout <= 0 {
		cfg.Dialer.Timeout = cfg.Attempt
		if cfg.Dialer.TLS == nil { // only the peer's kernel has to respond
			cfg.Dialer.Timeout = min(cfg.Attempt, maxConnect)
		}
	}
	if cfg.Watch == nil {
		cfg.Watch = &Watch{Every: max(cfg.Ping, 0)}
	}
	if cfg.HoldBytes <= 0 {
		cfg.HoldBytes = defaultHold
	}
	ctx, cancel := context.WithCancel(context.Background())
	d := &dialed{cfg: cfg, h: h, ctx: ctx, cancel: cancel, done: make(chan struct{})}
	go d.run()
	return d
}

// run is the link's goroutine.
func (d *dialed) run() {
	defer close(d.done)
	var delay time.Duration
	var quick time.Time // time of the last immediate redial
	lost := false
	for gen := uint64(1); d.pause(delay); {
		c, err := d.connect(gen)
		if d.ctx.Err() != nil {
			return // connect closes its connection when the link closes
		}
		if err != nil {
			if !lost {
				lost = true
				d.h.Lost(err.Error())
			}
			delay = next(delay)
			continue
		}
		why := d.live(c)
		if d.ctx.Err() != nil {
			return
		}
		d.h.Down(gen, why.Error())
		gen, lost = gen+1, false
		if now := time.Now(); now.Sub(quick) >= quickEvery {
			delay, quick = 0, now
		} else {
			delay = next(delay)
		}
	}
}

// next doubles a backoff delay within its bounds. It subtracts up to a quarter as jitter, so that
// links that lost the same server do not reconnect in lockstep.
func next(d time.Duration) time.Duration {
	d = min(max(2*d, backoffFirst), backoffMax)
	return d - rand.N(d/4)
}

// pause sleeps for delay and reports whether the link is still open.
func (d *dialed) pause(delay time.Duration) bool {
	if delay > 0 {
		t := time.NewTimer(delay)
		defer t.Stop()
		select {
		case <-t.C:
		case <-d.ctx.Done():
		}
	}
	return d.ctx.Err() == nil
}

// connect dials connection gen and performs the handshake.
func (d *dialed) connect(gen uint64) (*conn, error) {
	start := time.Now()
	nc, err := d.cfg.Dialer.Dial(d.ctx, d.cfg.Addr)
	if err != nil {
		return nil, err
	}
	c, err := newConn(gen, nc, d.cfg.HoldBytes)
	if err = errors.Join(err, link.Pinged(nc)); err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	stop := context.AfterFunc(d.ctx, func() { c.fail(errClosed) })
	defer stop()
	err = nc.SetDeadline(start.Add(d.cfg.Attempt))
	if err == nil {
		err = c.identify(d.ctx, d.cfg)
	}
	if err == nil {
		err = c.hello(d.cfg.Cluster)
	}
	if err == nil {
		err = nc.SetDeadline(time.Time{})
	}
	if err == nil && !stop() {
		err = errClosed
	}
	if err != nil {
		c.fail(err)
		return nil, status.Errorf(status.Unavailable, "chunk server %s: %w", d.cfg.Addr, c.end())
	}
	return c, nil
}

// live serves connection c until it ends, and returns the reason. By then no goroutine reads,
// writes or sends on c.
func (d *dialed) live(c *conn) error {
	stop := context.AfterFunc(d.ctx, func() { c.fail(errClosed) })
	defer stop()
	var unwatch func()
	var why error
	loop.Serve(c.nc, d.cfg.Volume, func() {
		d.setConn(c)
		d.h.Up(c.gen)
		unwatch = d.cfg.Watch.add(c)
		why = c.serve(d.h)
	})
	c.fail(why)
	d.setConn(nil)
	unwatch()
	return c.end()
}

func (d *dialed) setConn(c *conn) {
	d.mu.Lock()
	d.conn = c
	d.mu.Unlock()
}

// Send implements Link.
func (d *dialed) Send(gen uint64, reqs []*wire.Request) {
	d.mu.Lock()
	c := d.conn
	d.mu.Unlock()
	if c != nil && c.gen == gen {
		c.send(reqs)
	}
}

// Close implements Link.
func (d *dialed) Close() {
	d.cancel()
	<-d.done
}
