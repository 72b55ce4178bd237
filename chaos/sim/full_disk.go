package sim

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// ballast implements the full-disk fault: a foreign volume, unknown to the metadata, that fills a
// store. It often stays until all other faults have ended, because no operation may depend on space
// being freed.
type ballast struct {
	n      *node
	volume ids.VolumeID
	tight  bool // make the store low on space rather than full
	next   uint64
	count  uint32 // blocks in the next write
	full   bool
	over   bool

	values   func(n uint64) uint64 // of its blocks; nil: zeros
	churning int                   // the life of the store in which an overwrite is pending, or 0
}

const (
	firstBallast = 1 << 40 // no real volume has such an id
	ballastWrite = 64      // blocks
	ballastEvery = 50 * time.Millisecond
)

// fillUp injects a full-disk fault.
func (in *injector) fillUp(f Fault, n *node) {
	b := &ballast{n: n, volume: firstBallast + ids.VolumeID(len(in.ballasts)), tight: f.Arg%4 == 0}
	if in.w.compression != nil {
		b.values = anyValue
	}
	in.ballasts = append(in.ballasts, b)
	b.more()
	if f.Arg%3 > 0 {
		in.w.after(f.For, b.end)
	}
}

// more fills the available space, and repeats periodically.
func (b *ballast) more() {
	w := b.n.w
	if b.over {
		return
	}
	if b.unfair() {
		b.end()
		return
	}
	if !b.n.up() || b.full {
		b.full, b.count = false, ballastWrite
		w.after(ballastEvery, b.more)
		return
	}
	b.count = cmp.Or(b.count, ballastWrite)
	q := b.write(b.next, b.count, 1)
	life := b.n.life
	b.n.store.Submit([]*wire.Request{q}, sinkFunc(func(rs []*wire.Reply) {
		w.after(0, func() {
			switch r := rs[0]; {
			case b.n.life != life:
			case r.Status == status.OK:
				b.next += uint64(q.Count)
				b.full = b.tight && r.Room() > wire.RoomNew
			case r.Status == status.NoSpace && q.Count > 1:
				b.count /= 4
			default:
				b.full = true
			}
			b.more()
		})
	}))
}

func (b *ballast) write(first uint64, count uint32, v ids.Version) *wire.Request {
	const per = 1 << 12 // blocks per chunk
	q := &wire.Request{Kind: wire.Write, Volume: b.volume, Chunk: ids.ChunkID(1 + first/per), Block: ids.Block(first % per), Count: count,
		Version: v, Epoch: ids.MaxEpoch, Data: make([]byte, count*ids.BlockSize)}
	for i := range q.Count {
		data := q.Data[i*ids.BlockSize:][:ids.BlockSize]
		if b.values != nil {
			fill(data, b.values(first+uint64(i)+uint64(v)))
		}
		q.Sums = append(q.Sums, wire.BlockSum(q.Volume, q.Chunk, 0, q.Block+ids.Block(i), v, data))
	}
	return q
}

// churn overwrites a part of the ballast, unless the last such write is pending. That uses up free
// segments, which only compaction brings back.
func (b *ballast) churn() {
	const count = 16
	w := b.n.w
	if b.over || !b.n.up() || b.next <= count || b.waits() {
		return
	}
	b.churning = b.n.life
	q := b.write(w.rng.Uint64N(b.next-count), count, ids.Version(w.tick()))
	b.n.store.Submit([]*wire.Request{q}, sinkFunc(func([]*wire.Reply) { b.churning = 0 }))
}

// waits reports whether the store has yet to answer the last overwrite.
func (b *ballast) waits() bool { return b.n.up() && b.churning == b.n.life }

// unfair reports whether this store must resync while another replica is offline. Without space for
// the resync, writes would have to wait for the other replica.
func (b *ballast) unfair() bool {
	meta := b.n.w.meta
	if m := meta.member(b.n); m == nil || m.InSync {
		return false
	}
	return slices.ContainsFunc(b.n.w.nodes, func(o *node) bool {
		m := meta.member(o)
		return o != b.n && m != nil && (!m.InSync || !o.up() || o.lostAt != 0)
	})
}

// end frees the space.
func (b *ballast) end() {
	b.over = true
	if !b.n.up() || b.n.store.Usage().State != "ok" {
		b.n.w.after(ballastEvery, b.end)
		return
	}
	if b.n.store.Holds(b.volume) {
		q := &wire.Request{Kind: wire.Drop, Volume: b.volume, Epoch: ids.MaxEpoch}
		b.n.store.Submit([]*wire.Request{q}, sinkFunc(func([]*wire.Reply) {}))
	}
}

// makeRoom drops finished ballasts again, because a power loss may have brought them back.
func (in *injector) makeRoom(n *node) {
	for _, b := range in.ballasts {
		if b.n == n && b.over {
			b.end()
		}
	}
}

// withoutRoom runs after all other faults have ended. It checks that every operation completes
// before any space is freed.
func (w *world) withoutRoom() {
	if w.failed != nil || !slices.ContainsFunc(w.faults.ballasts, func(b *ballast) bool { return !b.over }) {
		return
	}
	if !w.runUntil(w.now+healWithin, func() bool { return w.load.idle() && w.operator.serving() != nil }) {
		w.violate("P7", "operations hang until space is freed: %s", w.picture())
	}
	for _, b := range w.faults.ballasts {
		b.end()
	}
}

// mayLackRoom reports whether a write may fail for lack of space, because some of its blocks are
// unallocated, belong to a snapshot, or are compressed on an overcommitted store.
func (c *checker) mayLackRoom(o *op) bool {
	if len(c.w.faults.ballasts) == 0 {
		return false
	}
	if c.w.shape.cuts > 0 || len(c.snaps) > 0 || c.w.compression.neededRoomSince(o.at) {
		return true
	}
	lacks := false
	c.each(o, func(r *register, _, _ uint64) {
		lacks = lacks || inParts(r.key/sectors) || slices.Contains(r.candidates(o.inv, c.w.step), 0)
	})
	return lacks
}
