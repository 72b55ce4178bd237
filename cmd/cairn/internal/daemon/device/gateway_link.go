package device

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// link is a volume as local clients see it: a connection to one gateway, which is replaced when
// that gateway is lost. Meanwhile requests wait and get no error.
//
// Unanswered requests are resent in their original order, before any newer request. By then all
// requests of the previous connection have returned. The old gateway has either completed the
// requests that it had read before it serves this client again, or has been fenced (see
// external_clients.go in package host). So an old write never overwrites newer data.
type link struct {
	dial     func(context.Context) (*client.Client, error) // finds a gateway; a final error means there will be none
	alive    func(context.Context) bool                    // reports whether the gateway's process responds
	lost     func(why error)                               // is told of each lost connection, with mu held
	readOnly bool
	size     atomic.Uint64
	ctx      context.Context // ends with the attachment

	mu      sync.Mutex // guards the fields below
	c       *client.Client
	last    uint64     // sequence number of the newest request
	flying  int        // requests sent and not yet returned
	heard   time.Time  // time of the last reply, or of the start of the wait for one
	back    sync.Cond  // signals that flying is 0; its lock is mu
	waiting []*request // waiting for a connection; limited by what the NBD server reads
	paused  bool       // no connection may be made
	over    error      // set when the link has ended permanently
	why     error      // why there is no connection now
	since   time.Time  // since when there is no connection
	moves   uint64
	longest time.Duration // the longest time without a connection
}

var _ volume.Target = (*link)(nil)

// request is an operation in flight.
type request struct {
	client.Req
	n    uint64 // its sequence number
	op   *volume.Op
	l    *link
	seen uint64 // blocks of States that are filled in
}

// Size implements volume.Target.
func (l *link) Size() uint64 { return l.size.Load() }

// ReadOnly implements volume.Target.
func (l *link) ReadOnly() bool { return l.readOnly }

// Extents implements volume.Target. It reports everything as data; reads with States reveal the
// holes.
func (l *link) Extents(_, n uint64) []volume.Extent { return []volume.Extent{{Len: n}} }

// Submit implements volume.Target.
func (l *link) Submit(ops []*volume.Op) {
	for _, op := range ops {
		r := &request{op: op, l: l}
		r.Done = r.done
		r.prepare()
		l.mu.Lock()
		l.last++
		r.n = l.last
		l.mu.Unlock()
		l.send(r)
	}
}

// prepare converts the operation into an NBD request.
func (r *request) prepare() {
	op := r.op
	r.Off, r.Len = op.Off, uint32(op.Len)
	if op.FUA {
		r.Flags = nbd.CmdFUA
	}
	switch op.Kind {
	case volume.OpRead:
		r.Type, r.Data = nbd.CmdRead, op.Data
		if op.States != nil {
			at := r.seen * ids.BlockSize
			r.Type, r.Data, r.Off, r.Len = nbd.CmdBlockStatus, nil, op.Off+at, uint32(op.Len-at)
		}
	case volume.OpWrite:
		r.Type, r.Data = nbd.CmdWrite, op.Data
	case volume.OpZero:
		if r.Type = nbd.CmdWriteZeroes; op.Allocate {
			r.Flags |= nbd.CmdNoHole
		}
	case volume.OpTrim:
		r.Type = nbd.CmdTrim
	case volume.OpFlush:
		r.Type, r.Off, r.Len = nbd.CmdFlush, 0, 0
	}
}

// send starts a request on the current connection, or queues it until there is one.
func (l *link) send(r *request) {
	l.mu.Lock()
	c, over := l.c, l.over
	switch {
	case over != nil:
	case c == nil:
		l.waiting = append(l.waiting, r)
	default:
		if l.flying++; l.flying == 1 {
			l.heard = time.Now()
		}
	}
	l.mu.Unlock()
	if over != nil {
		r.answer(status.Of(over))
	} else if c != nil {
		c.Start(&r.Req)
	}
}

// done handles a returned request. It runs on a goroutine of the connection.
func (r *request) done(*client.Req) {
	l := r.l
	kind := status.Of(r.Err)
	again := kind == status.OK && r.op.States != nil && !r.described()
	lost := kind == status.Unavailable || kind == status.Unknown || kind == status.Shutdown || kind == status.Permission && !l.readOnly
	l.mu.Lock()
	l.heard = time.Now()
	if l.flying--; l.flying == 0 {
		l.back.Broadcast()
	}
	if lost && l.over == nil {
		l.waiting = append(l.waiting, r)
		l.lose(r.Err)
		l.mu.Unlock()
		return
	}
	l.mu.Unlock()
	if again {
		r.prepare()
		l.send(r)
		return
	}
	r.answer(kind)
}

// described records the block states of a reply, and reports whether all blocks are now known.
func (r *request) described() bool {
	for _, x := range r.Extents {
		state := volume.BlockData
		if x.State&nbd.StateZero != 0 {
			state = volume.BlockHole
		}
		for range (uint64(x.Len) + ids.BlockSize - 1) / ids.BlockSize {
			if r.seen < uint64(len(r.op.States)) {
				r.op.States[r.seen] = state
				r.seen++
			}
		}
	}
	return r.seen >= uint64(len(r.op.States)) || len(r.Extents) == 0
}

// answer completes the operation.
func (r *request) answer(kind status.Kind) {
	if c, ok := r.op.User.(volume.Completer); ok {
		c.Complete([]volume.Done{{Op: r.op, Status: kind}})
	}
}

// lose abandons the current connection. l.mu must be held.
func (l *link) lose(why error) {
	c := l.c
	if c == nil || l.over != nil {
		return
	}
	l.c, l.why, l.since = nil, why, time.Now()
	l.moves++
	l.lost(why)
	go l.reconnect(c)
}

// Timing for a silent gateway. It may be waiting for replicas, and is then left alone. If its
// machine has died, the connection is never closed.
const (
	lookEvery  = 100 * time.Millisecond
	silentFor  = 500 * time.Millisecond // without a reply, before the liveness check
	silentAsks = 2                      // failed liveness checks before the connection is cut
)

// watch abandons a connection that closes while idle, or whose gateway has died.
func (l *link) watch(c *client.Client) {
	t := time.NewTicker(lookEvery)
	defer t.Stop()
	for asked := 0; ; {
		select {
		case <-l.ctx.Done():
			return
		case <-c.Done():
			l.mu.Lock()
			defer l.mu.Unlock()
			if l.c == c {
				l.lose(status.Errorf(status.Unavailable, "the gateway closed the connection"))
			}
			return
		case <-t.C:
		}
		l.mu.Lock()
		silent := l.c == c && l.flying > 0 && time.Since(l.heard) > silentFor
		l.mu.Unlock()
		switch {
		case !silent || l.alive(l.ctx):
			asked = 0
		default:
			if asked++; asked == silentAsks {
				c.Cut(status.Errorf(status.Unavailable, "the gateway has stopped responding"))
			}
		}
	}
}

// redialEvery is the retry interval for finding a gateway.
const redialEvery = 20 * time.Millisecond

// reconnect establishes the next connection, and sends the waiting requests.
func (l *link) reconnect(old *client.Client) {
	for {
		_ = old.Close() // its requests return with the relevant error
		l.mu.Lock()
		for l.flying > 0 {
			l.back.Wait()
		}
		l.mu.Unlock()
		c, err := l.find()
		if err != nil {
			l.end(err)
			return
		}
		if l.resume(c) {
			return
		}
		old = c
	}
}

// find dials until it reaches a gateway or gets a final error.
func (l *link) find() (*client.Client, error) {
	for {
		c, err := l.dialUnlessPaused()
		if err == nil {
			return c, nil
		}
		if l.ctx.Err() != nil || isFinal(err) {
			return nil, err
		}
		l.mu.Lock()
		l.why = err
		l.mu.Unlock()
		_ = linux.Sleep(l.ctx, redialEvery) // the end of ctx is handled above
	}
}

func (l *link) dialUnlessPaused() (*client.Client, error) {
	l.mu.Lock()
	paused := l.paused
	l.mu.Unlock()
	if paused {
		return nil, status.Errorf(status.Unavailable, "the volume is being detached")
	}
	return l.dial(l.ctx)
}

// resume sends the waiting requests over a new connection, oldest first. Only when none is left do
// newer requests use the connection. It returns false if the connection has already ended, or the
// link is paused.
func (l *link) resume(c *client.Client) bool {
	l.size.Store(c.Size())
	for {
		select {
		case <-c.Done():
			return false
		default:
		}
		l.mu.Lock()
		if l.over != nil {
			l.mu.Unlock()
			_ = c.Close() // the link has ended
			return true
		}
		if l.paused {
			l.mu.Unlock()
			return false
		}
		if len(l.waiting) == 0 {
			l.c, l.why = c, nil
			l.longest = max(l.longest, time.Since(l.since))
			l.mu.Unlock()
			go l.watch(c)
			return true
		}
		batch := l.waiting
		l.waiting = nil
		l.flying += len(batch)
		l.heard = time.Now()
		l.mu.Unlock()
		slices.SortFunc(batch, func(a, b *request) int { return cmp.Compare(a.n, b.n) })
		for _, r := range batch {
			c.Start(&r.Req)
		}
	}
}

// pause closes the connection, and starts no failover, until back is called. Requests wait meanwhile.
func (l *link) pause() (back func()) {
	l.mu.Lock()
	c := l.c
	l.c, l.since, l.paused = nil, time.Now(), true
	l.mu.Unlock()
	if c != nil {
		_ = c.Close() // requests in flight are answered or returned
	}
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.paused = false
		if c != nil { // otherwise a reconnect is already in progress
			go l.reconnect(c)
		}
	}
}

// connected reports whether requests are reaching a gateway.
func (l *link) connected() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.c != nil
}

// redial replaces the current connection.
func (l *link) redial(why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lose(why)
}

// cut is like end, but does not wait for the gateway.
func (l *link) cut(why error) {
	l.mu.Lock()
	c := l.c
	l.over = cmp.Or(l.over, why)
	l.mu.Unlock()
	if c != nil {
		c.Cut(why)
	}
	l.end(why)
}

// end fails all current and future requests.
func (l *link) end(why error) {
	l.mu.Lock()
	if l.over == nil {
		l.over = why
	}
	c, left := l.c, l.waiting
	l.c, l.waiting = nil, nil
	kind := status.Of(l.over)
	l.mu.Unlock()
	for _, r := range left {
		r.answer(kind)
	}
	if c != nil {
		_ = c.Close() // requests in flight have been answered, or are now
	}
}

// ended returns why the link has ended, or nil.
func (l *link) ended() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.over
}

// describe fills in the state of the connection.
func (l *link) describe(d *pb.Device) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d.Moves, d.LongestWaitUs = l.moves, l.longest.Microseconds()
	switch {
	case l.over != nil:
		d.State, d.Why = "lost", l.over.Error()
	case l.c == nil:
		d.State = "waiting"
		if l.why != nil {
			d.Why = l.why.Error()
		}
	}
}
