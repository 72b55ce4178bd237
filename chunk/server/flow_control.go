// This file tracks a connection's outstanding requests, from their admission to their replies.

package server

import (
	"errors"
	"time"

	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// At the server's limit of memory, a connection's reader waits for a store's reply, and so do the requests for
// other stores behind it. If that takes long, it drops the channel's later requests, which the writer still has.
// It ends the channel only when the store has answered the earlier ones, and the writer then resends the rest.
// Until then, the writer's deadlines tell a busy store from a hung one, as they always do.
const (
	lookEvery = 100 * time.Millisecond // at the store; each look also shows the client that the server is alive
	// stuckAfter is the age of a disk operation that ends the wait if the connection serves other stores.
	// Gateways would exclude the replicas that wait behind it after a second.
	stuckAfter = 500 * time.Millisecond
	hungAfter  = 30 * time.Second // otherwise, as in `cairn status`; also for a store that is silent without such an operation
)

var errStuck = errors.New("the store was slow, and the server had no memory for more requests")

// lane is the part of a connection that leads to one store.
type lane struct {
	// reader only
	store   Store
	channel uint32    // of the last request
	sink    wire.Sink // of that channel
	ended   bool      // the server drops that channel's requests

	// guarded by conn.mu
	used   int           // cost of the outstanding requests, of all its channels
	moved  time.Duration // the last reply, or the admission that ended an idle time; since the server's start
	ending *wire.Reply   // ends the last channel whose requests were dropped; sent when brief reaches 0
	brief  int           // outstanding requests other than merges, which may wait for any time
}

// channelSink receives the replies for a channel. Stores tell connections apart by comparing their sinks.
type channelSink struct {
	*conn
	channel uint32
}

var _ wire.Sink = channelSink{}

// slot is one outstanding request.
type slot struct {
	id    uint64 // the client's request ID
	lane  *lane
	cost  int           // > 0 ⇔ outstanding
	at    time.Duration // time of admission, since the server's start
	brief bool          // see lane.brief
	tag   uint32        // distinguishes this use of the slot from earlier ones
}

// selectLane makes the store and the channel of a request the destination of the batch.
func (c *conn) selectLane(st Store, q *wire.Request) *lane {
	var channel uint32
	if c.channels {
		channel = uint32(q.ID >> 32)
	}
	if l := c.lane; l != nil && l.store == st && l.channel == channel {
		return l
	}
	c.submit()
	l := c.lanes[q.Store]
	if l == nil {
		l = &lane{}
		c.lanes[q.Store] = l
	}
	if l.sink == nil || l.channel != channel {
		l.channel, l.sink, l.ended = channel, channelSink{c, channel}, false
	}
	l.store, c.lane = st, l
	return l
}

// admit gives a request a slot, waiting while the window is full. It drops the requests of a channel that
// has ended.
func (c *conn) admit(l *lane, q *wire.Request) (admitted bool, err error) {
	if err := c.room(); err != nil || l.ended {
		return false, err
	}
	cost := stream.Cost(q)
	if !c.tryAdmit(l, q, cost) {
		err = c.wait(func() error { return c.waitAdmit(l, q, cost) })
	}
	if l.ended = err == errStuck; l.ended {
		return false, nil
	}
	return err == nil, err
}

func (c *conn) tryAdmit(l *lane, q *wire.Request, cost int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.fits(l, q, cost) {
		return false
	}
	c.slot(l, q, cost)
	return true
}

func (c *conn) waitAdmit(l *lane, q *wire.Request, cost int) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.why == nil && !c.fits(l, q, cost) {
		if !c.channels {
			c.freed.Wait()
		} else if time.Since(c.s.start)-l.moved >= lookEvery && !c.keepWaiting(l) && !c.fits(l, q, cost) {
			l.ending = &wire.Reply{Kind: wire.Hello, ID: q.ID, Status: status.Unavailable, Detail: errStuck.Error()}
			c.endIfAnswered(l)
			return errStuck
		} else if c.why == nil && !c.fits(l, q, cost) {
			c.awaitReply(lookEvery)
		}
	}
	if c.why != nil {
		return c.why
	}
	c.now = time.Since(c.s.start) // the wait is not this request's time at its store
	c.slot(l, q, cost)
	return nil
}

// endIfAnswered ends a channel whose requests were dropped, once that is due. The caller holds c.mu.
func (c *conn) endIfAnswered(l *lane) {
	if l.brief == 0 && l.ending != nil {
		c.out.Replies(l.ending)
		l.ending = nil
	}
}

// keepWaiting reports whether a silent store is only busy. If so, it stands in for the replies to the client's
// pings, which the reader cannot reach. It releases c.mu meanwhile.
func (c *conn) keepWaiting(l *lane) bool {
	silent := time.Since(c.s.start) - l.moved
	c.mu.Unlock()
	defer c.mu.Lock()
	var oldest time.Duration
	if d, ok := l.store.(Disk); ok {
		oldest = d.OldestOperation()
	}
	if hangs(silent, oldest, len(c.lanes)) {
		return false
	}
	c.out.Replies(&wire.Reply{Kind: wire.Ping, ID: stream.PingID})
	c.out.Flush()
	return true
}

func hangs(silent, oldest time.Duration, stores int) bool {
	return max(silent, oldest) >= hungAfter || stores > 1 && oldest >= stuckAfter
}

// awaitReply is c.freed.Wait with a timeout.
func (c *conn) awaitReply(timeout time.Duration) {
	t := time.AfterFunc(timeout, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.freed.Signal()
	})
	defer t.Stop()
	c.freed.Wait()
}

// slot registers an outstanding request and replaces its ID with the internal one.
func (c *conn) slot(l *lane, q *wire.Request, cost int) {
	i := len(c.slots)
	if n := len(c.free); n > 0 {
		i = int(c.free[n-1])
		c.free = c.free[:n-1]
	} else {
		c.slots = append(c.slots, slot{})
	}
	tag := c.slots[i].tag + 1
	c.slots[i] = slot{q.ID, l, cost, c.now, q.Kind != wire.Merge, tag}
	if c.slots[i].brief {
		l.brief++
	}
	if l.used == 0 {
		l.moved = max(l.moved, c.now)
	}
	l.used += cost
	c.s.used.Add(int64(cost))
	q.ID = uint64(tag)<<32 | uint64(i)
}

// Replies implements wire.Sink. A reply to a request that is not outstanding means that the store
// replied twice; it is logged and dropped.
func (c *conn) Replies(rs []*wire.Reply) {
	now := time.Since(c.s.start)
	c.mu.Lock()
	for _, r := range rs {
		i, tag := uint32(r.ID), uint32(r.ID>>32)
		if int(i) >= len(c.slots) || c.slots[i].cost == 0 || c.slots[i].tag != tag {
			c.s.log.Error("a store replied to a request that is not outstanding", "kind", r.Kind, "slot", i)
			continue
		}
		s := c.slots[i]
		c.slots[i] = slot{tag: tag}
		c.free = append(c.free, i)
		s.lane.used, s.lane.moved = s.lane.used-s.cost, now
		c.s.used.Add(-int64(s.cost))
		r.ID, r.Took = s.id, uint64((now - s.at).Microseconds()) // time in the store's queue and disk
		c.out.Replies(r)
		r.Recycle()
		if s.brief {
			s.lane.brief--
		}
		c.endIfAnswered(s.lane)
	}
	c.freed.Signal()
	c.mu.Unlock()
	c.out.Flush()
}
