// This file generates the client workload.

package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The volume has four chunks of 1 MiB. The workload uses only a few windows of blocks, so that
// operations collide; the first window is large, and collisions there are rare. Each block is one
// register, except in the last window, which takes partial writes and has one register per sector.
const (
	chunkBytes  = 1 << 20
	chunkBlocks = chunkBytes / ids.BlockSize
	volumeBytes = 4 * chunkBytes
	sectorBytes = 512
	sectors     = ids.BlockSize / sectorBytes
)

// maxDepth limits a client's operations in flight, not counting its reader.
const maxDepth = 12

type window struct {
	first, count uint64
	parts        bool
}

var windows = []window{{first: 60, count: 100}, {first: chunkBlocks - 6, count: 12}, {first: 2 * chunkBlocks, count: 6}, {first: 3*chunkBlocks - 1, count: 3, parts: true}}

// load is the workload of all clients.
type load struct {
	w       *world
	begun   int // operations started, out of cfg.Steps
	value   uint64
	depth   int           // operations in flight per client
	think   time.Duration // mean pause between operations
	stopped bool          // before cfg.Steps
	clients []*client
}

func newLoad(w *world) *load {
	return &load{w: w, depth: 1 + w.rng.IntN(maxDepth), think: []time.Duration{2, 10, 40, 150}[w.rng.IntN(4)] * time.Millisecond}
}

func (l *load) over() bool { return l.stopped || l.begun >= l.w.cfg.Steps }

// outstanding counts the pending operations of live clients.
func (l *load) outstanding() int {
	n := 0
	for _, c := range l.clients {
		n += c.busy()
	}
	return n
}

func (l *load) idle() bool { return l.outstanding() == 0 }

// flushed flushes the volume and reports success. All other operations must have completed.
func (l *load) flushed() bool {
	a := l.w.operator.serving()
	if a == nil {
		l.w.violate("converge", "no gateway serves the volume: %s", l.w.picture())
		return false
	}
	o := a.client.submit(&volume.Op{Kind: volume.OpFlush}, false)
	if !l.w.runUntil(l.w.now+healWithin, func() bool { return o.over }) {
		l.w.violate("P7", "a flush did not complete on a healthy cluster: %s", l.w.picture())
		return false
	}
	if o.status != status.OK {
		l.w.violate("P7", "a flush failed on a healthy cluster: %s", o.status)
		return false
	}
	return true
}

// client is a guest on one attachment.
type client struct {
	w    *world
	a    *attachment
	live []*op
	gone bool // pending operations will never complete
}

// op is one client operation, from invocation to completion.
type op struct {
	volume.Op
	c      *client
	inv    uint64
	at     time.Duration
	vals   []*value // for a write, the value of each register
	over   bool
	status status.Kind
	reader bool              // issued by the client's reader
	then   func(status.Kind) // completion callback; may be nil
}

func newClient(w *world, a *attachment) *client {
	c := &client{w: w, a: a}
	w.load.clients = append(w.load.clients, c)
	return c
}

func (c *client) busy() int {
	if c.gone {
		return 0
	}
	return len(c.live)
}

func (c *client) start() {
	c.next(true)
	for range c.w.load.depth {
		c.next(false)
	}
}

// next starts the client's next operation after a pause. The reader keeps issuing reads without
// waiting for replies. Without it, a writer that is cut off would soon have only blocked writes,
// and reads that wait for them.
func (c *client) next(reader bool) {
	l := c.w.load
	c.w.after(c.w.span(0, 2*l.think), func() {
		st := c.a.e.State()
		if c.gone || c.a.dead || st == volume.Ended || l.over() {
			return
		}
		if c.a.g.pausedUntil > c.w.now || st == volume.Draining {
			c.next(reader) // a client that gets no replies stops sending; a handover may still be cancelled
			return
		}
		l.begun++
		c.w.faults.begun(l.begun)
		if c.gone || c.a.dead {
			return
		}
		o := l.draw()
		for reader && o.Kind != volume.OpRead {
			o = l.draw()
		}
		if reader {
			o.Len = min(o.Len, ids.BlockSize)
			o.States = o.States[:min(len(o.States), 1)]
			c.next(true)
			if len(c.live) > 4*maxDepth {
				return
			}
		}
		c.submit(o, reader)
	})
}

// draw generates a random operation.
func (l *load) draw() *volume.Op {
	r := l.w.rng
	win := windows[r.IntN(len(windows))]
	first := win.first + r.Uint64N(win.count)
	n := min(1+r.Uint64N(4), win.first+win.count-first)
	o := &volume.Op{Off: first * ids.BlockSize, Len: n * ids.BlockSize}
	if r.IntN(100) < l.w.shape.flushes {
		return &volume.Op{Kind: volume.OpFlush}
	}
	switch k := r.IntN(100); {
	case k < 4 && !win.parts:
		o.States = make([]byte, n)
		return o
	case k < 46:
		o.Kind = volume.OpRead
	case r.IntN(100) >= l.w.shape.zeros:
		o.Kind, o.FUA = volume.OpWrite, l.w.shape.flushes > 0 && l.w.chance(10)
	case k%2 == 0:
		o.Kind = volume.OpZero
	default:
		o.Kind = volume.OpTrim
	}
	if win.parts && o.Kind != volume.OpTrim {
		cut := r.Uint64N(sectors)
		o.Off += cut * sectorBytes
		o.Len = (1 + r.Uint64N(n*sectors-cut)) * sectorBytes
	}
	return o
}

// change turns o into a write of a unique value, or into a zeroing, and returns the value.
func (l *load) change(o *volume.Op, write bool) (id uint64) {
	if !write {
		o.Kind = volume.OpZero
		return 0
	}
	l.value++
	o.Kind, o.Data = volume.OpWrite, make([]byte, o.Len)
	fill(o.Data, l.value)
	return l.value
}

// submit invokes an operation.
func (c *client) submit(v *volume.Op, reader bool) *op {
	w := c.w
	o := &op{Op: *v, c: c, reader: reader, at: w.now, inv: w.tick()}
	o.User = o
	c.live = append(c.live, o)
	switch o.Kind {
	case volume.OpRead:
		o.Data, o.Exchange = make([]byte, o.Len), o.inv%4 != 0 // as NBD clients do; vhost-user-blk does not
	case volume.OpWrite:
		o.Data = make([]byte, o.Len)
		w.check.write(o)
	case volume.OpZero, volume.OpTrim:
		w.check.write(o)
	}
	w.note("client", "invoke", o.String, uint64(o.Kind), o.Off, o.Len)
	c.a.step(&volume.Submit{Ops: []*volume.Op{&o.Op}})
	return o
}

// done handles a completed operation.
func (c *client) done(d volume.Done) {
	if c.gone {
		return
	}
	o := d.Op.User.(*op)
	if o.over {
		c.w.violate("P1", "an operation completed twice: %s", o)
		return
	}
	c.live = slices.DeleteFunc(c.live, func(x *op) bool { return x == o })
	o.over, o.status = true, d.Status
	c.w.note("client", "answer", func() string { return fmt.Sprintf("%s: %s", o, d.Status) }, uint64(d.Status), o.inv)
	if o.Exchanged() {
		kept := slices.Clone(o.Data)
		clear(o.Data) // its next user may overwrite it
		o.Release()
		o.Data = kept
	}
	c.w.check.answered(o, d.Status)
	if o.Kind == volume.OpWrite {
		for i := range o.Data { // the caller owns the buffer again and may overwrite it
			o.Data[i] = 0xee
		}
	}
	if !o.reader {
		c.next(false)
	}
	if o.then != nil {
		o.then(d.Status)
	}
}

// abandon handles the death of the client's gateway: pending operations never complete.
func (c *client) abandon() {
	if c.gone {
		return
	}
	c.gone = true
	c.w.stats.Unknown += len(c.live)
	c.live = nil
}

func (o *op) String() string {
	kind := [...]string{"read", "write", "zero", "trim", "flush"}[o.Kind]
	if o.States != nil {
		kind = "status"
	}
	if o.FUA {
		kind += "+fua"
	}
	out := fmt.Sprintf("#%d %s epoch %d", o.inv, kind, o.c.a.epoch)
	if o.Kind != volume.OpFlush {
		out += fmt.Sprintf(" block %d+%d sectors %d", o.Off/ids.BlockSize, o.Off%ids.BlockSize/sectorBytes, o.Len/sectorBytes)
	}
	if len(o.vals) > 0 {
		out += fmt.Sprintf(" values %d…", o.vals[0].id)
	}
	return out
}
