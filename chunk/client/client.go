// Package client maintains one volume's link to one store of a chunk server. Requests are sent in
// order, and replies are delivered in batches.
//
// A Link reconnects automatically, performs the Hello handshake (conn.go), enforces the flow-control
// window (channel.go), detects a silent peer with pings (keepalive.go), and reports these events to its
// Handler. A volume's links to one host share a TCP connection (pool.go), on which each has a channel. To
// the Handler and to the store, a channel is a connection of its own.
//
// Local provides the same interface for a store in the same process. The package does not decide what a
// lost connection means, and neither resends nor reorders requests; chunk/volume does that.
package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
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
	// Lost reports that an attempt to reach the store failed on every path, or that its server keeps
	// closing the channel. It is called at most once between two connections, and the link keeps trying.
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
	quickEvery     = time.Second // a lost connection is redialed immediately, but at most this often
	// maxConnect is the timeout of the TCP handshake, which tries all paths repeatedly. A peer
	// whose kernel has not responded by then is unreachable.
	maxConnect = 500 * time.Millisecond
	// maxUnread is how long the kernel keeps a connection whose server does not read, because it waits for a
	// busy store. Pings detect a dead server much earlier.
	maxUnread = time.Minute
)

// redialBackoff spaces the dials of a link.
var redialBackoff = retry.Backoff{First: 10 * time.Millisecond, Max: 500 * time.Millisecond}

// defaultHold limits the bytes queued in a link: its outbox, and the requests held back by the
// window. A link that exceeds it closes its connection. Only a faulty sender gets there: an engine
// waits for replies at volume.ReplicaWindow.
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
	// Pool lets this link share a connection with the others of its volume. It must then send all its
	// requests to one store. nil: the link has its own.
	Pool *Pool
	// HoldBytes limits the bytes queued in this link (default 256 MiB).
	HoldBytes int
}

type dialed struct {
	cfg    Config
	h      Handler
	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{}

	channel atomic.Pointer[channel] // live, between Up and Down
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
	if cfg.Dialer.UserTimeout <= 0 {
		cfg.Dialer.UserTimeout = maxUnread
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
	var refused refusals
	lost := false
	for gen := uint64(1); d.pause(delay); {
		up, why := d.session(gen)
		if d.ctx.Err() != nil {
			return
		}
		if !up {
			if !lost {
				lost = true
				d.h.Lost(why.Error())
			}
			delay = next(delay)
			continue
		}
		d.h.Down(gen, why.Error())
		if gen, lost = gen+1, refused.persists(why); lost {
			d.h.Lost(why.Error())
		}
		if now := time.Now(); now.Sub(quick) >= quickEvery {
			delay, quick = 0, now
		} else {
			delay = next(delay)
		}
	}
}

// refusals is a series of channels that a server of release 1.2.0 has closed because their store does not reply.
// Each is too short for the handler to see that.
type refusals struct{ first, last time.Time }

// persists notes why a channel has ended, and reports whether its store counts as unreachable.
func (r *refusals) persists(why error) bool {
	var refusal *refusedError
	if !errors.As(why, &refusal) {
		return false
	}
	now := time.Now()
	if refusal.served || now.Sub(r.last) > 2*redialBackoff.Max {
		r.first = now
	}
	r.last = now
	return now.Sub(r.first) >= redialBackoff.Max
}

// next doubles a backoff delay within its bounds. It subtracts up to a quarter as jitter, so that
// links that lost the same server do not reconnect in lockstep.
func next(d time.Duration) time.Duration {
	d = redialBackoff.Next(d)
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

// session opens channel gen, and returns when it has ended. By then the handler is not being called, and
// no request is being accessed. up is false if there was no connection.
func (d *dialed) session(gen uint64) (up bool, why error) {
	up, why = d.sessionIn(d.cfg.Pool, gen)
	if why == errNoChannels {
		return d.sessionIn(nil, gen)
	}
	return up, why
}

func (d *dialed) sessionIn(p *Pool, gen uint64) (up bool, why error) {
	s := p.join(d.cfg)
	defer s.leave()
	select {
	case <-s.ready:
	case <-d.ctx.Done():
		return false, errClosed
	}
	if s.err != nil {
		return false, s.err
	}
	ch := &channel{h: d.h, gen: gen}
	if err := s.conn.open(ch); err != nil {
		return false, err
	}
	d.channel.Store(ch)
	ch.call(func() { d.h.Up(gen) })
	select {
	case <-ch.ended:
	case <-d.ctx.Done():
	}
	d.channel.Store(nil)
	return true, ch.close()
}

// Send implements Link.
func (d *dialed) Send(gen uint64, reqs []*wire.Request) {
	if ch := d.channel.Load(); ch != nil && ch.gen == gen {
		ch.send(reqs)
	}
}

// Close implements Link.
func (d *dialed) Close() {
	d.cancel()
	<-d.done
}
