// This file implements one connection: handshake and reply dispatch.

package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// conn is one connection, from its dial to its end.
type conn struct {
	nc      net.Conn
	out     *stream.Outbox
	in      *stream.Reader
	most    int  // limit on queued bytes
	window  int  // of each channel
	divided bool // the server has agreed to wire.FlagChannels; otherwise there is one channel, number 0

	received atomic.Uint64 // number of reads from the socket
	waiting  atomic.Bool   // the reader is blocked on the socket
	awaited  atomic.Int32  // channels with an outstanding request
	watched  watched
	answered []*channel // reader only: those with replies to deliver

	failing sync.Once

	mu       sync.Mutex // guards the fields below, and those of the channels; taken before the outbox's own
	why      error      // why the connection ended; nil while alive
	channels map[uint32]*channel
	opened   uint32       // channels so far
	sending  wire.Request // a copy of the request that is being encoded, with its ID on the wire
}

func newConn(nc net.Conn, most int) (*conn, error) {
	out, err := stream.NewOutbox(nc)
	if err != nil {
		return nil, err
	}
	return &conn{nc: nc, out: out, in: stream.NewReader(nc), most: most, window: stream.Window, channels: map[uint32]*channel{}}, nil
}

// connect dials a connection and performs the handshake, with the given flags.
func connect(ctx context.Context, cfg Config, grants []*pb.Grant, flags uint16) (*conn, error) {
	start := time.Now()
	nc, err := cfg.Dialer.Dial(ctx, cfg.Addr)
	if err != nil {
		return nil, err
	}
	c, err := newConn(nc, cfg.HoldBytes)
	if err = errors.Join(err, link.Pinged(nc)); err != nil {
		return nil, errors.Join(err, nc.Close())
	}
	stop := context.AfterFunc(ctx, func() { c.fail(errClosed) })
	defer stop()
	err = nc.SetDeadline(start.Add(cfg.Attempt))
	if err == nil {
		err = c.identify(ctx, cfg, grants)
	}
	if err == nil {
		err = c.hello(cfg.Cluster, flags)
	}
	if err == nil {
		err = nc.SetDeadline(time.Time{})
	}
	if err == nil && !stop() {
		err = errClosed
	}
	if err != nil {
		c.fail(err)
		return nil, status.Errorf(status.Unavailable, "chunk server %s: %w", cfg.Addr, c.end())
	}
	return c, nil
}

// identify authenticates the server as the expected host.
func (c *conn) identify(ctx context.Context, cfg Config, grants []*pb.Grant) error {
	d, err := cfg.Keys.DialData(ctx, c.nc, keyring.HostName(cfg.Host), grants...)
	if err == nil && d.Seal != nil {
		c.in = stream.NewReader(d.In)
		c.out.Seal(d.Seal)
	}
	return err
}

// hello sends the Hello and reads the reply.
func (c *conn) hello(cluster string, flags uint16) error {
	c.out.Requests(&wire.Request{Kind: wire.Hello, Flags: flags, Version: ids.Version(wire.Version), Data: []byte(cluster)})
	c.out.Flush()
	for {
		f, ok, err := c.in.Next()
		switch {
		case err != nil:
			return err
		case !ok:
			if err := c.in.Fill(); err != nil {
				return fmt.Errorf("no reply to the handshake: %w", err)
			}
			continue
		}
		r, err := f.Reply()
		if err != nil {
			return err
		}
		if r.Kind != wire.Hello {
			return status.Errorf(status.Invalid, "received a %s reply instead of the handshake reply", r.Kind)
		}
		if r.Count64 > 0 { // the server's window
			c.window = int(min(r.Count64, stream.Window))
		}
		c.divided = r.Flags&flags&wire.FlagChannels != 0
		return r.Err()
	}
}

// serve delivers replies until the connection ends, and returns the reason.
func (c *conn) serve() error {
	var batch []*wire.Reply
	for {
		f, ok, err := c.in.Next()
		if err != nil {
			return fmt.Errorf("malformed frame from the server: %w", err)
		}
		if ok {
			r, err := f.Reply()
			if err != nil {
				return fmt.Errorf("malformed frame from the server: %w", err)
			}
			batch = append(batch, r)
			continue
		}
		if err = c.settle(batch); err != nil {
			return err
		}
		for _, ch := range c.answered {
			ch.deliver()
		}
		clear(batch)
		clear(c.answered)
		batch, c.answered = batch[:0], c.answered[:0]
		if err := c.fill(); err != nil {
			return err
		}
	}
}

func (c *conn) fill() error {
	c.waiting.Store(true)
	err := c.in.Fill()
	c.waiting.Store(false)
	c.received.Add(1)
	if errors.Is(err, io.EOF) {
		return errors.New("the server closed the connection")
	}
	return err
}

// settle passes replies to their channels, and sends the requests that were held back for them.
func (c *conn) settle(batch []*wire.Reply) (err error) {
	released := false
	c.mu.Lock()
	for i := 0; i < len(batch) && err == nil; i++ {
		err = c.route(batch[i])
	}
	for _, ch := range c.answered {
		released = ch.release() || released
	}
	c.mu.Unlock()
	if released {
		c.out.Flush()
	}
	return err
}

// route passes a reply to its channel. It drops those to pings and to closed channels.
func (c *conn) route(r *wire.Reply) error {
	var number uint32
	if c.divided {
		number = uint32(r.ID >> 32)
	}
	switch ch := c.channels[number]; {
	case r.Kind == wire.Ping && r.ID == stream.PingID, ch == nil && number <= c.opened:
	case ch != nil && c.divided && r.Kind == wire.Hello:
		ch.end(&refusedError{r.Detail, ch.served})
	case ch == nil || !ch.take(r):
		return status.Errorf(status.Invalid, "unexpected %s reply with id %d", r.Kind, r.ID)
	}
	return nil
}

func (c *conn) failed() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.why != nil
}

// fail closes the connection immediately because of err; only the first call has an effect. Later
// sends do nothing, and sends in progress have finished when fail returns.
func (c *conn) fail(err error) {
	c.failing.Do(func() {
		c.mu.Lock()
		c.why = err
		c.mu.Unlock()
		c.out.Fail(err)
		if cerr := c.nc.Close(); cerr != nil {
			c.mu.Lock()
			c.why = fmt.Errorf("%w (and closing it: %v)", err, cerr)
			c.mu.Unlock()
		}
	})
}

// end ends the channels, waits for the writer to stop and returns why the connection ended. fail must
// have been called.
func (c *conn) end() error {
	c.mu.Lock()
	why := c.why
	for _, ch := range c.channels {
		ch.end(why)
	}
	c.mu.Unlock()
	c.out.Stop(why)
	return why
}
