// This file implements a link's part of a connection: its request IDs and its flow-control window.

package client

import (
	"errors"
	"sync"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

var errNoChannels = errors.New("the server takes only one link per connection")

// refusedError ends a channel that the server has closed.
type refusedError struct {
	detail string
	served bool // see channel.served
}

func (e *refusedError) Error() string { return "the server closed the channel: " + e.detail }

// channel is one generation of a link.
type channel struct {
	h      Handler
	gen    uint64
	c      *conn
	number uint32
	ended  chan struct{}
	batch  []*wire.Reply // reader only: not delivered yet

	calling sync.Mutex // held during calls of h; guards closed
	closed  bool

	// guarded by c.mu
	why    error // why it has ended; nil while alive
	served bool  // its store has replied
	lastID uint32
	sent   map[uint64]sentRequest // by the ID on the wire
	used   int                    // sum of their costs ≤ window, or one request alone
	held   []heldFrame            // requests waiting for the window, in order
	heldN  int                    // total bytes in held
}

// sentRequest is an outstanding request.
type sentRequest struct {
	id   uint64 // as its sender knows it
	cost int
}

// heldFrame is an encoded request that waits for the window.
type heldFrame struct {
	sentRequest
	wireID uint64
	bytes  []byte
}

// open adds ch to the connection. If that has failed, ch ends at once.
func (c *conn) open(ch *channel) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.opened > 0 && !c.divided {
		return errNoChannels
	}
	if c.opened++; c.divided {
		ch.number = c.opened
	}
	ch.c, ch.ended, ch.sent = c, make(chan struct{}), map[uint64]sentRequest{}
	if c.channels[ch.number] = ch; c.why != nil {
		ch.end(c.why)
	}
	return nil
}

// send encodes requests into the outbox, or holds them back while the window is full, and flushes.
func (ch *channel) send(reqs []*wire.Request) {
	c := ch.c
	c.mu.Lock()
	for i := 0; i < len(reqs) && ch.why == nil && c.why == nil; i++ {
		q, req := &c.sending, sentRequest{reqs[i].ID, stream.Cost(reqs[i])}
		if *q = *reqs[i]; c.divided {
			ch.lastID++
			q.ID = uint64(ch.number)<<32 | uint64(ch.lastID)
		}
		if len(ch.held) == 0 && ch.fits(req.cost) {
			ch.charge(q.ID, req)
			c.out.Requests(q)
		} else {
			b := append(wire.AppendRequest(make([]byte, 0, req.cost), q), q.Data...)
			ch.held = append(ch.held, heldFrame{req, q.ID, b})
			ch.heldN += len(b)
		}
	}
	c.sending = wire.Request{}
	over := ch.heldN + c.out.Pending()
	c.mu.Unlock()
	if over > c.most {
		c.fail(status.Errorf(status.TooBig, "%d bytes are queued for sending, which exceeds the limit of %d", over, c.most))
		return
	}
	c.out.Flush()
}

// fits reports whether a request may go out now.
func (ch *channel) fits(cost int) bool { return ch.used == 0 || ch.used+cost <= ch.c.window }

// charge accounts for a request that is being sent. If its ID is already in use, the second reply
// will be unexpected and close the connection.
func (ch *channel) charge(wireID uint64, req sentRequest) {
	ch.setUsed(ch.used + req.cost - ch.sent[wireID].cost)
	ch.sent[wireID] = req
}

func (ch *channel) setUsed(n int) {
	if ch.used == 0 && n > 0 {
		ch.c.awaited.Add(1)
	} else if ch.used > 0 && n == 0 {
		ch.c.awaited.Add(-1)
	}
	ch.used = n
}

// take adds a reply to the batch, and returns false if no request awaits it. The caller must hold c.mu.
func (ch *channel) take(r *wire.Reply) bool {
	req, ok := ch.sent[r.ID]
	if !ok {
		return false
	}
	delete(ch.sent, r.ID)
	ch.served = ch.served || r.Kind != wire.Ping
	ch.setUsed(ch.used - req.cost)
	if len(ch.batch) == 0 {
		ch.c.answered = append(ch.c.answered, ch)
	}
	r.ID, ch.batch = req.id, append(ch.batch, r)
	return true
}

// release moves the held requests that fit now into the outbox, and reports whether there were any. The
// caller must hold c.mu.
func (ch *channel) release() (released bool) {
	for len(ch.held) > 0 && ch.fits(ch.held[0].cost) {
		f := ch.held[0]
		ch.held[0] = heldFrame{}
		ch.held, ch.heldN, released = ch.held[1:], ch.heldN-len(f.bytes), true
		ch.charge(f.wireID, f.sentRequest)
		ch.c.out.Frames(f.bytes)
	}
	return released
}

// deliver passes the batch to the handler.
func (ch *channel) deliver() {
	ch.call(func() { ch.h.Replies(ch.gen, ch.batch) })
	clear(ch.batch)
	ch.batch = ch.batch[:0]
}

// call runs f, which calls the handler, unless the channel is closed.
func (ch *channel) call(f func()) {
	ch.calling.Lock()
	defer ch.calling.Unlock()
	if !ch.closed {
		f()
	}
}

// end stops sending, and gives up the outstanding requests. The caller must hold c.mu.
func (ch *channel) end(why error) {
	if ch.why == nil {
		ch.why, ch.held, ch.heldN = why, nil, 0
		ch.setUsed(0)
		delete(ch.c.channels, ch.number)
		close(ch.ended)
	}
}

// close ends the channel, waits for its handler, and returns why it has ended.
func (ch *channel) close() error {
	ch.c.mu.Lock()
	ch.end(errClosed)
	why := ch.why
	ch.c.mu.Unlock()
	ch.call(func() { ch.closed = true })
	return why
}
