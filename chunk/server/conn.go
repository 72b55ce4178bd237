// This file serves one connection: authentication, handshake and request decoding.

package server

import (
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// conn is one connection. Its reader runs on an event loop, while replies may come from any goroutine.
type conn struct {
	s   *Server
	nc  net.Conn
	out *stream.Outbox
	in  *stream.Reader
	end func() // reader only: unregisters the connection from the keyring
	may rights // reader only

	peer keyring.Peer // reader only
	host string       // the name of peer; guarded by Server.mu

	channels bool                  // reader only: see wire.FlagChannels
	lanes    map[ids.StoreID]*lane // reader only

	batch  []*wire.Request // reader only: collected for store, not submitted yet
	now    time.Duration   // reader only: when the current frames were read or the last wait ended, since the server's start
	lane   *lane           // reader only: destination of batch
	closer sync.Once

	mu    sync.Mutex // guards the fields below; taken before the outbox's own
	freed *sync.Cond // signaled when a lane's used falls or why is set
	why   error      // why the connection ended; nil while alive
	slots []slot     // outstanding requests; internally a request's ID is (tag, slot)
	free  []uint32
}

// maxGreeting is the maximum size of the first frame in bytes: a Hello with the longest cluster
// name.
const maxGreeting = 2 << 10

func newConn(s *Server, nc net.Conn) (*conn, error) {
	if err := link.Pinged(nc); err != nil {
		return nil, err
	}
	nc = loop.Wrap(nc)
	out, err := stream.NewOutbox(nc)
	if err != nil {
		return nil, err
	}
	c := &conn{s: s, nc: nc, out: out, in: stream.NewReader(nc), lanes: map[ids.StoreID]*lane{}}
	c.freed = sync.NewCond(&c.mu)
	return c, nil
}

// run serves the connection to its end.
func (c *conn) run() {
	err := c.identify()
	if err == nil {
		defer c.end()
		err = c.greet()
	}
	if err == nil {
		err = c.serve()
	}
	c.fail(err)
	c.mu.Lock()
	why := c.why
	c.mu.Unlock()
	c.out.Stop(why)
	c.s.cfg.Keys.Refused(c.nc.RemoteAddr(), c.peer, why)
	switch {
	case errors.Is(why, io.EOF), errors.Is(why, errClosing):
	case errors.Is(why, syscall.ECONNRESET), errors.Is(why, syscall.EPIPE):
		c.s.log.Info("connection broken", "from", c.nc.RemoteAddr(), "why", why)
	default:
		c.s.log.Warn("connection closed", "from", c.nc.RemoteAddr(), "why", why)
	}
}

// identify authenticates the peer. Only hosts are allowed.
func (c *conn) identify() error {
	d, err := c.s.cfg.Keys.AcceptData(c.nc)
	c.peer = d.Peer
	if errors.Is(err, status.Permission) {
		return fmt.Errorf("authentication failed: %w", err)
	} else if err != nil {
		return fmt.Errorf("the handshake did not finish: %w", err)
	}
	c.end, c.may = d.End, rights{free: d.Free, grants: d.Grants}
	if !d.Peer.Anybody && !d.Peer.Is("host") {
		d.End()
		return status.Errorf(status.Permission, "access denied: only hosts of this cluster may use a chunk server, but the peer authenticated as %q", d.Peer.Name)
	}
	if err := c.s.share(c); err != nil {
		d.End()
		return err
	}
	if d.Seal != nil {
		c.in = stream.NewReader(d.In)
		c.out.Seal(d.Seal)
	}
	return nil
}

// greet reads the Hello, which must be the first frame, and replies to it.
func (c *conn) greet() error {
	if err := c.nc.SetDeadline(time.Now().Add(c.s.cfg.Handshake)); err != nil {
		return fmt.Errorf("set the handshake deadline: %w", err)
	}
	c.in.Limit(maxGreeting)
	f, err := c.frame()
	c.in.Limit(stream.MaxFrame)
	if err != nil {
		return fmt.Errorf("no handshake: %w", err)
	}
	q, err := f.Request()
	if err == nil {
		err = c.checkHello(q)
	}
	if q == nil {
		return fmt.Errorf("no handshake: %w", err)
	}
	r := &wire.Reply{Kind: wire.Hello, ID: q.ID, Status: status.Of(err), Version: wire.Version, Count64: uint64(c.s.cfg.WindowBytes)}
	r.Flags = q.Flags & wire.FlagChannels
	c.channels = r.Flags != 0
	if err != nil {
		r.Detail = err.Error()
	}
	c.out.Replies(r)
	c.out.Flush()
	if derr := c.out.Drained(0); derr != nil {
		return errors.Join(err, fmt.Errorf("reply to the handshake: %w", derr))
	}
	if err != nil {
		return err
	}
	if err := c.nc.SetDeadline(time.Time{}); err != nil {
		return fmt.Errorf("clear the handshake deadline: %w", err)
	}
	return nil
}

// frame waits for one frame.
func (c *conn) frame() (stream.Frame, error) {
	for {
		f, ok, err := c.in.Next()
		if err != nil || ok {
			return f, err
		}
		if err := c.in.Fill(); err != nil {
			return stream.Frame{}, err
		}
	}
}

// checkHello returns an error if the first request is not an acceptable Hello.
func (c *conn) checkHello(q *wire.Request) error {
	switch {
	case q.Kind != wire.Hello:
		return status.Errorf(status.Invalid, "received a %s request before the handshake", q.Kind)
	case q.Version < wire.Version:
		return status.Errorf(status.Unsupported, "the client uses protocol version %d and this server version %d; run the same release on both", uint64(q.Version), wire.Version)
	case string(q.Data) != c.s.cfg.Cluster:
		return status.Errorf(status.Permission, "this chunk server belongs to cluster %q, not %q; check the address", c.s.cfg.Cluster, q.Data)
	}
	return nil
}

// serve reads until the connection ends, and returns the reason.
func (c *conn) serve() (err error) {
	loop.Serve(c.nc, "", func() { err = c.read() })
	for _, l := range c.lanes {
		if st, ok := l.store.(interface{ SyncSoon() }); ok { // the volume's next writer will start with a flush
			st.SyncSoon()
		}
	}
	return err
}

// read decodes all buffered frames and then waits for more. Replies produced meanwhile are corked,
// so that they go out in one write.
func (c *conn) read() (err error) {
	for err == nil {
		c.out.Cork()
		c.now = time.Since(c.s.start)
		if err = c.decode(); len(c.batch) > 0 && c.batch[0].Kind == wire.Write {
			c.out.Loosen() // the store answers writes at once, and then still has work to do
		}
		c.submit()
		c.out.Uncork()
		if err == nil {
			err = c.in.Fill()
		}
	}
	return err
}

// decode processes every complete frame in the buffer.
func (c *conn) decode() error {
	for {
		f, ok, err := c.in.Next()
		if err != nil {
			return fmt.Errorf("malformed frame: %w", err)
		}
		if !ok {
			return nil
		}
		q, err := f.Request()
		if err != nil {
			return fmt.Errorf("malformed frame: %w", err)
		}
		if err := c.take(q); err != nil {
			return err
		}
	}
}

// take replies to a request directly, or adds it to the batch for its store.
func (c *conn) take(q *wire.Request) error {
	switch q.Kind {
	case wire.Ping:
		c.out.Replies(&wire.Reply{Kind: wire.Ping, ID: q.ID})
		return c.room()
	case wire.Hello:
		return status.Errorf(status.Invalid, "duplicate handshake")
	}
	if err := c.may.check(q); err != nil {
		return err
	}
	st := (*c.s.stores.Load())[q.Store]
	if st == nil {
		k := status.NotFound
		if q.Kind == wire.Read && q.Flags&wire.FlagFrozen != 0 { // for a frozen read, NotFound would mean that the layer is gone
			k = status.Unavailable
		}
		c.out.Replies(&wire.Reply{Kind: q.Kind, ID: q.ID, Status: k,
			Detail: fmt.Sprintf("this chunk server has no store %s: the volume's chunk map is outdated, or a disk is missing", q.Store)})
		return c.room()
	}
	if admitted, err := c.admit(c.selectLane(st, q), q); !admitted {
		return err
	}
	c.batch = append(c.batch, q)
	return nil
}

// room blocks while the client has more than a window of unread replies.
func (c *conn) room() error {
	if c.out.Pending() <= c.s.cfg.WindowBytes {
		return nil
	}
	return c.wait(func() error { return c.out.Drained(c.s.cfg.WindowBytes) })
}

// wait calls the blocking function f after sending everything collected so far.
func (c *conn) wait(f func() error) error {
	c.submit()
	c.out.Uncork()
	loop.Leave(c.nc)
	err := f()
	c.now = time.Since(c.s.start)
	c.out.Cork()
	return err
}

// submit hands the batch to its store.
func (c *conn) submit() {
	if len(c.batch) == 0 {
		return
	}
	c.lane.store.Submit(c.batch, c.lane.sink)
	for _, q := range c.batch {
		if q.Kind == wire.Write || q.Kind == wire.Read {
			q.Recycle()
		}
	}
	clear(c.batch)
	c.batch = c.batch[:0]
}

// fail closes the connection immediately because of err. Only the first call has an effect.
func (c *conn) fail(err error) {
	c.closer.Do(func() {
		cerr := c.nc.Close()
		if cerr != nil {
			err = fmt.Errorf("%w (and closing it: %v)", err, cerr)
		}
		c.mu.Lock()
		c.why = err
		c.freed.Broadcast()
		c.mu.Unlock()
		c.out.Fail(err)
	})
}
