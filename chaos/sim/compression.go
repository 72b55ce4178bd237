// This file lets some stores compress, and checks these invariants:
//
//   - A store occupies no more than it stores.
//   - Only a read with wire.FlagCompressed gets sizes, and never those of a thick volume.
//   - An overwrite fails for lack of space only after an overcommitted store has reported a compressed block.
//   - An idle store stops writing, and its saved bytes then equal a recount.

package sim

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// role is what a store does about compression.
type role uint8

const (
	eager     role = iota // it compresses as a thin store does whose file system is full
	lazy                  // it compresses once it is a fifth full
	plain                 // it has format 7, but only keeps the compressed blocks that it is sent
	oldFormat             // likewise, and it has format 6 until then
)

// The clients use too few blocks to start a compressor. So each eager store also has a volume of random data, and
// whenever that is allowed to be compressed again, the compressor goes through all segments.
const (
	neighbour       ids.VolumeID = 2 * firstBallast
	neighbourBlocks              = 4 * ballastWrite
)

const (
	switchEvery = 12 // client operations between two changes of a store's settings, on average
	restsFor    = 5 * time.Second
)

// compressionRun is the state of a run with compression.
type compressionRun struct {
	w       *world
	rng     *rand.Rand
	stores  []storeSettings // by node
	pending map[pendingKey]pendingRequest
	sizedAt time.Duration // when a store last reported that an overwrite needs room
}

// storeSettings is what a host has told its store.
type storeSettings struct {
	role
	off      bool // the cluster's setting
	optedOut bool // all volumes of the metadata
	admitted bool // the neighbour
	switchAt int  // the client operation at which these change
	filling  int  // the life of the store in which a write to the neighbour is pending, or 0
}

type pendingKey struct {
	from wire.Sink
	id   uint64
}

// pendingRequest is a request that concerns compressed blocks.
type pendingRequest struct {
	volume ids.VolumeID
	flags  uint16
	event  string // what a success has reached
}

func newCompressionRun(w *world) *compressionRun {
	c := &compressionRun{w: w, rng: rand.New(rand.NewPCG(w.cfg.Seed, 8)), pending: map[pendingKey]pendingRequest{}}
	for range w.nodes {
		c.stores = append(c.stores, storeSettings{role: []role{eager, eager, eager, lazy, plain, oldFormat, oldFormat}[c.rng.IntN(7)]})
	}
	c.stores[c.rng.IntN(len(c.stores))].role = eager
	w.load.value = firstNoisy
	return c
}

// steer does what a host does before each step of its store.
func (c *compressionRun) steer(n *node) {
	if c == nil {
		return
	}
	w, s, u := c.w, &c.stores[n.index], n.store.Usage()
	switch {
	case u.OccupiedBytes > u.LiveBytes || u.OccupiedBytes+ids.BlockSize <= u.LiveBytes/3:
		w.violate("space", "%s stores %d bytes, and occupies %d", n.name, u.LiveBytes, u.OccupiedBytes)
	case u.Overcommitted:
		w.reached["store overcommitted"]++
	case u.OccupiedBytes < u.LiveBytes && !n.disk.sound():
		w.reached["compressed blocks on a sick disk"]++
	case u.OccupiedBytes < u.LiveBytes && !w.faults.healed:
		w.reached["compressed blocks under faults"]++
	}
	if s.role != oldFormat {
		n.store.ExcludeOldReleases()
	}
	if s.role == eager {
		n.store.SetRoomBelow(0)
		c.fillNeighbour(n)
	}
	if w.load.begun >= s.switchAt {
		s.switchAt = w.load.begun + 1 + c.rng.IntN(2*switchEvery)
		s.admitted, s.optedOut, s.off = !s.admitted, c.rng.IntN(12) == 0, c.rng.IntN(12) == 0
	}
	if s.role >= plain || s.off {
		n.store.Compress(nil)
		return
	}
	allowed := map[ids.VolumeID]bool{neighbour: s.admitted}
	for _, v := range state.Volumes(w.meta.kv) {
		allowed[ids.VolumeID(v.Id)] = !s.optedOut && !v.Thick && v.WrappedBy == ""
	}
	for _, b := range w.faults.ballasts {
		allowed[b.volume] = true
	}
	n.store.Compress(allowed)
}

// fillNeighbour writes the blocks that the neighbour lacks, until the faults have ended.
func (c *compressionRun) fillNeighbour(n *node) {
	s, has := &c.stores[n.index], n.store.Volumes()[neighbour]/ids.BlockSize
	if has >= neighbourBlocks || s.filling == n.life || c.w.faults.healed {
		return
	}
	s.filling = n.life
	b := ballast{volume: neighbour, values: randomValue}
	n.store.Submit([]*wire.Request{b.write(has, neighbourBlocks-uint32(has), 1)}, sinkFunc(func([]*wire.Reply) { s.filling = 0 }))
}

// received notes a gateway's request.
func (c *compressionRun) received(n *node, from wire.Sink, q *wire.Request) {
	if c == nil {
		return
	}
	p := pendingRequest{volume: q.Volume, flags: q.Flags}
	switch {
	case q.Kind == wire.Read && q.Flags&wire.FlagCompressed != 0:
	case q.Kind == wire.Install && hasSizes(q.Entries):
		if p.event = "compressed copy installed"; c.stores[n.index].role == oldFormat {
			p.event += " on format 6"
		}
	case (q.Kind == wire.Merge || q.Kind == wire.MergeDown) && c.w.reached[mergedCompressed] == 0 && n.hasCompressed(q):
		p.event = mergedCompressed
	default:
		return
	}
	c.pending[pendingKey{from, q.ID}] = p
}

const mergedCompressed = "compressed blocks merged"

func hasSizes(es []wire.Entry) bool {
	return slices.ContainsFunc(es, func(e wire.Entry) bool { return e.Size > 0 })
}

// answered checks a store's replies as it sends them.
func (c *compressionRun) answered(n *node, to wire.Sink, rs []*wire.Reply) {
	if c == nil {
		return
	}
	w := c.w
	for _, r := range rs {
		p, noted := c.pending[pendingKey{to, r.ID}]
		delete(c.pending, pendingKey{to, r.ID})
		switch {
		case p.event != "" && r.Status == status.OK:
			w.reached[p.event]++
		case !hasSizes(r.Entries):
		case !noted || r.Kind != wire.Read:
			w.violate("P1", "%s has reported compressed sizes to a %s request that did not ask for them", n.name, r.Kind)
		case state.VolumeByID(w.meta.kv, uint64(p.volume)).GetThick():
			w.violate("space", "%s has compressed blocks of a thick volume", n.name)
		case p.flags&wire.FlagNoData == 0:
		case n.up() && !n.store.Usage().Overcommitted:
			w.violate("space", "%s is not overcommitted, but reports that an overwrite needs room: %s", n.name, w.picture())
		default:
			c.sizedAt = w.now
			w.reached["overwrite needs room"]++
		}
	}
}

// neededRoomSince reports whether an overwrite that began at some time may have found its blocks compressed on a full store.
func (c *compressionRun) neededRoomSince(t time.Duration) bool {
	return c != nil && c.sizedAt > 0 && c.sizedAt >= t
}

// checkAtRest waits until the stores of a healthy cluster write nothing, and then examines their disks.
func (c *compressionRun) checkAtRest() {
	if c == nil || c.w.failed != nil {
		return
	}
	w := c.w
	intact := slices.DeleteFunc(slices.Clone(w.nodes), func(n *node) bool { return !n.up() || w.faults.rotten(n) || n.disk.sick.damaged })
	written := func() (sum uint64) {
		for _, n := range intact {
			u := n.store.Usage()
			sum += u.LogBytes + u.IndexWrittenBytes
		}
		return sum
	}
	for end, before := w.now+healWithin, never; w.failed == nil && before != written(); {
		if before = written(); w.now > end {
			w.violate("space", "the stores still write after %v without a request: %s", healWithin, w.picture())
		}
		until := w.now + restsFor
		w.runUntil(w.now+healWithin, func() bool { return w.now > until })
	}
	for _, n := range intact {
		c.recount(n)
	}
	w.checkRescue(intact)
}

// recount compares what a store counts with a replay of its whole log.
func (c *compressionRun) recount(n *node) {
	if c.w.failed != nil || !n.store.Resting() {
		return
	}
	report, err := store.Inspect(n.disk.mem, nil)
	if err != nil || len(report.Damage) > 0 {
		c.w.violate("P3", "an inspection of %s finds %q, %v", n.name, report.Damage, err)
	}
	var live, saved uint64
	for _, g := range report.Segments {
		live, saved = live+uint64(g.Live), saved+uint64(g.Saved)
	}
	if u := n.store.Usage(); u.LiveBytes != live*ids.BlockSize || u.OccupiedBytes != max(live-saved/ids.BlockSize, live/3)*ids.BlockSize {
		c.w.violate("space", "%s stores %d blocks and occupies %d, but its log has %d blocks, which save %d bytes", n.name, u.LiveBytes/ids.BlockSize, u.OccupiedBytes/ids.BlockSize, live, saved)
	} else if saved > 0 {
		c.w.reached["saved bytes recounted"]++
	}
}
