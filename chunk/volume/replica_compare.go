package volume

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file compares replicas in the background. When a disk silently loses or misdirects a write,
// the replica stays self-consistent and no checksum detects it. The in-sync replicas are therefore
// compared continuously, one chunk at a time:
//
//	1 compareNext     picks a version and waits until every replica has all writes below it
//	2 compareDigests  requests a digest of each 4 MiB below that version
//	3 compareRanges   lists the ranges that differ
//	4 repairStale     copies the newest state to the replicas that are behind
//
// The newest state of a block is the correct one, because all replicas were sent the same writes
// below the version. Later writes are ignored. Nothing is compared while a deleted layer is being
// merged, since replicas may then hold a block under either layer.
//
// A pass does not go beyond a chunk that it could not compare. Between its attempts at that chunk it
// makes detours, which go round all chunks and do not count for the pass.

const (
	// compareEvery is the pause between two chunks, unless the period needs a shorter one. At this rate a
	// TiB takes a day.
	compareEvery = 5 * time.Second
	// compareDetached is that pause in a maintenance session that completes a pass.
	compareDetached = 20 * time.Millisecond
	// compareCredit is how far the comparison may catch up, since ticks can be rarer than chunks.
	compareCredit = time.Second
	// compareDetour is the most chunks that are compared between two attempts at one that fails.
	compareDetour = 16
)

// comparePosition is how far the comparison has come. Metadata keeps it for the next writer.
type comparePosition struct {
	passes uint64
	next   ids.ChunkIndex
	saved  *pb.Comparison // what metadata has; may be nil
	age    time.Duration  // in a maintenance session: of the last pass, until metadata has a newer one
	detour detour
}

// detour is the state of a pass that is held up by a chunk. It is zero otherwise.
type detour struct {
	next    ids.ChunkIndex
	left    int  // chunks until the next attempt
	visited int  // chunks since the first attempt
	futile  bool // an attempt has failed after all chunks had their turn
}

func (p *comparePosition) resume(v *pb.Volume) {
	if p.heard(v.Comparison); v.Maintenance {
		since := v.CreatedUnixNs
		if p.saved.GetPasses() > 0 {
			since = p.saved.FinishedUnixNs
		}
		p.age = time.Duration(v.AttachedUnixNs - since).Abs()
	}
}

// heard takes metadata's position. That of the previous writer may arrive after the attach.
func (p *comparePosition) heard(c *pb.Comparison) {
	if c.GetPasses() > p.saved.GetPasses() {
		p.age = 0
	}
	if p.saved = c; p.unsaved() < 0 {
		p.passes, p.next, p.detour = c.Passes, ids.ChunkIndex(c.Next), detour{}
	}
}

// unsaved is positive if the position is ahead of metadata's, and negative if it is behind.
func (p *comparePosition) unsaved() int {
	return cmp.Or(cmp.Compare(p.passes, p.saved.GetPasses()), cmp.Compare(uint32(p.next), p.saved.GetNext()))
}

// Compared returns the position of the replica comparison, or nil if metadata has it.
func (e *Engine) Compared() *pb.Comparison {
	if e.compared.unsaved() <= 0 {
		return nil
	}
	return &pb.Comparison{VolumeId: uint64(e.volume), Passes: e.compared.passes, Next: uint32(e.compared.next)}
}

// passTime returns the longest time for a pass, or 0 if there is no limit. It is half of the period,
// because a detached volume rests for the other half.
func (e *Engine) passTime() time.Duration {
	if e.cfg.Paces == nil {
		return 0
	}
	return e.cfg.Paces.ComparePeriod() / 2
}

// compareDue reports whether this is a maintenance session that should stay until metadata has
// recorded a complete pass. It does not stay for a chunk that keeps failing.
func (e *Engine) compareDue() bool {
	limit := e.passTime()
	return limit > 0 && e.compared.age >= limit && len(e.replicas) > 1 && e.chunks.count > 0 && !e.reclaiming() && !e.compared.detour.futile &&
		!slices.ContainsFunc(e.replicas, func(r *replica) bool { return !r.gone && !r.foreign && !r.readable() })
}

// comparePause returns the pause between two chunks. It is longer on a gateway with many volumes,
// as long as a full pass still takes at most a day.
func (e *Engine) comparePause() time.Duration {
	pause := compareEvery * max(1, min(e.checkSlowdown, time.Duration(1<<40/max(e.Size(), 1))))
	if e.compareDue() && e.compared.passes == e.compared.saved.GetPasses() {
		pause = compareDetached
	}
	if limit := e.passTime(); limit > 0 {
		pause = min(pause, limit/time.Duration(e.chunks.count+1))
	}
	return pause
}

// beginCompare picks the next chunk, if there is any.
func (e *Engine) beginCompare() {
	p := &e.compared
	from, onDetour := p.next, p.detour.left > 0
	if onDetour {
		from = p.detour.next
	}
	c := e.chunks.next(from)
	if c == nil {
		return
	}
	e.compare = &comparing{c: c, limit: ids.MakeVersion(e.epoch, e.counter+1), onDetour: onDetour}
	if !onDetour && c.index < p.next { // a shrink has removed the rest
		p.passes, p.next, p.detour = p.passes+1, 0, detour{}
	}
}

// endCompare ends the current chunk's turn. The position advances only if the chunk was compared.
func (e *Engine) endCompare(compared bool) {
	p, d, cp := &e.compared, &e.compared.detour, e.compare
	e.compare = nil
	cp.noteCompared()
	switch {
	case cp.onDetour:
		d.next, d.left, d.visited = cp.c.index+1, d.left-1, d.visited+1
	case compared:
		p.next, p.detour = cp.c.index+1, detour{}
		if c := e.chunks.next(p.next); c == nil || c.index <= cp.c.index {
			p.passes, p.next = p.passes+1, 0
		}
	default:
		if d.visited == 0 { // each writer starts elsewhere, since it may not stay for a whole round
			const scatter = 2654435761 // a prime
			indexes := uint64(e.Size())/ids.BlockSize/uint64(e.perChunk) + 1
			d.next = ids.ChunkIndex(uint64(e.epoch) * scatter % indexes)
		}
		d.left, d.futile = min(compareDetour, e.chunks.count), d.visited >= e.chunks.count
	}
}

// Stale returns the number of blocks that the comparison found replicas to have lost.
func (e *Engine) Stale() uint64 { return e.stats.Stale }

// Repaired returns Stats.Repaired.
func (e *Engine) Repaired() uint64 { return e.stats.Repaired }

// comparing is the state of the chunk comparison in progress.
type comparing struct {
	c      *chunk
	limit  ids.Version // all replicas must be identical below this version
	among  []*replica  // nil until every replica has accepted all writes below limit
	ranges []int       // numbers of the ranges that differ

	onDetour bool
}

// compareNext starts comparing the next chunk when it is due, or continues to wait for its
// replicas.
func (e *Engine) compareNext() {
	if e.state != Serving || e.reclaiming() || len(e.replicas) < 2 {
		e.compare = nil
		return
	}
	e.compareAt = cmp.Or(e.compareAt, e.now+e.comparePause())
	if e.compare == nil && e.now >= e.compareAt {
		e.compareAt = max(e.compareAt, e.now-compareCredit) + e.comparePause()
		e.beginCompare()
	}
	cp := e.compare
	if cp != nil && slices.ContainsFunc(cp.among, func(r *replica) bool { return !r.readable() }) {
		e.endCompare(false)
		return
	}
	if cp == nil || cp.among != nil {
		return
	}
	readable := 0
	for pos, r := range cp.c.replicas {
		if cp.c.backfills[pos] == nil && r.readable() {
			readable++
		}
	}
	if among := e.sources(cp.c, cp.limit); readable < 2 {
		e.endCompare(cp.c.count() < 2) // a single replica needs no comparison
	} else if len(among) == readable {
		cp.among = among
		e.compareDigests(cp)
	}
}

// ask sends the same request to all compared replicas and calls then with the replies, in the order
// of among. A failure ends the comparison until the chunk's next turn.
func (cp *comparing) ask(e *Engine, q wire.Request, then func(reps []*wire.Reply)) {
	e.askEach(cp.among, q, func(reps []*wire.Reply) {
		switch {
		case e.compare != cp:
		case e.state != Serving || e.reclaiming():
			e.compare = nil
		case slices.ContainsFunc(reps, func(rep *wire.Reply) bool { return rep.Status != status.OK }):
			e.endCompare(false)
		default:
			then(reps)
		}
	})
}

// askEach sends the same request to each replica and calls then with the replies, in the same
// order.
func (e *Engine) askEach(who []*replica, q wire.Request, then func([]*wire.Reply)) {
	reps, left := make([]*wire.Reply, len(who)), len(who)
	for i, r := range who {
		mine := q
		e.call(r, &mine, func(rep *wire.Reply) {
			reps[i] = rep
			if left--; left == 0 {
				then(reps)
			}
		})
	}
}

// differingRanges returns the numbers of the ranges whose digests differ between the replies.
func (e *Engine) differingRanges(reps []*wire.Reply) (ranges []int) {
	for i := range int(e.perChunk+wire.DigestBlocks-1) / wire.DigestBlocks {
		if slices.ContainsFunc(reps, func(rep *wire.Reply) bool { return digestOf(rep, i) != digestOf(reps[0], i) }) {
			ranges = append(ranges, i)
		}
	}
	return ranges
}

func (e *Engine) compareDigests(cp *comparing) {
	cp.ask(e, wire.Request{Kind: wire.Digest, Chunk: cp.c.id, Count: e.perChunk, Limit: cp.limit}, func(reps []*wire.Reply) {
		cp.ranges = e.differingRanges(reps)
		e.compareRanges(cp)
	})
}

func digestOf(rep *wire.Reply, i int) uint64 {
	if i < len(rep.Digests) {
		return rep.Digests[i]
	}
	return 0
}

// compareRanges lists and repairs the differing ranges one at a time.
func (e *Engine) compareRanges(cp *comparing) {
	if len(cp.ranges) == 0 {
		e.endCompare(true)
		e.compareNext()
		return
	}
	first := uint32(cp.ranges[0]) * wire.DigestBlocks
	cp.ranges = cp.ranges[1:]
	q := wire.Request{Kind: wire.List, Chunk: cp.c.id, Block: ids.Block(first), Count: min(wire.DigestBlocks, e.perChunk-first)}
	cp.ask(e, q, func(reps []*wire.Reply) {
		lists := make([]map[place]wire.Entry, len(reps))
		for i, rep := range reps {
			lists[i] = byPlace(rep.Entries)
		}
		e.repairStale(cp, newest(cp.limit, lists), lists, 0)
	})
}

// repairStale sends replica i, and then each later one, the blocks in which it is behind.
func (e *Engine) repairStale(cp *comparing, best map[place]wire.Entry, lists []map[place]wire.Entry, i int) {
	if i == len(cp.among) {
		e.compareRanges(cp)
		return
	}
	r, lost := cp.among[i], behind(best, lists[i])
	for _, en := range lost {
		if !e.mergedElsewhere(en, lists[i]) {
			e.stats.Stale++
		}
	}
	others := slices.DeleteFunc(slices.Clone(cp.among), func(o *replica) bool { return o == r })
	t := &transfer{from: others, to: []*replica{r}, limit: cp.limit, paced: true, runs: runs(lost),
		live: func() bool { return e.compare == cp && e.state == Serving && r.readable() }}
	t.ended = func(f *failure) {
		if f != nil || !t.live() {
			if e.compare == cp {
				e.endCompare(false)
			}
			return
		}
		if len(lost) > 0 {
			e.markRepair(r)
		}
		e.repairStale(cp, best, lists, i+1)
	}
	e.runTransfer(t)
}

// mergedElsewhere reports whether a replica lacks an entry only because it has the block in the other
// layer of a merge. An interrupted merge leaves that behind if it is then deferred.
func (e *Engine) mergedElsewhere(en wire.Entry, mine map[place]wire.Entry) bool {
	if len(e.layers.chain) == 0 {
		return false
	}
	m, ok := e.layers.mergeOf(e.layers.chain[0])
	if !ok || en.Layer != m.layer && en.Layer != m.child {
		return false
	}
	shown, ok := mine[place{m.child, en.Block}]
	if !ok {
		shown, ok = mine[place{m.layer, en.Block}]
	}
	return ok && shown.Version >= en.Version && shown.Kind != wire.EntryPoison
}

// place identifies a block of one layer within a chunk.
type place struct {
	layer ids.LayerID
	block ids.Block
}

func comparePlaces(a, b wire.Entry) int {
	return cmp.Or(cmp.Compare(a.Layer, b.Layer), cmp.Compare(a.Block, b.Block))
}

func byPlace(es []wire.Entry) map[place]wire.Entry {
	out := make(map[place]wire.Entry, len(es))
	for _, en := range es {
		out[place{en.Layer, en.Block}] = en
	}
	return out
}

// newest returns the newest state of each block, preferring data to poison. It omits blocks that
// any replica has at limit or above.
func newest(limit ids.Version, lists []map[place]wire.Entry) map[place]wire.Entry {
	best := map[place]wire.Entry{}
	for _, l := range lists {
		for p, en := range l {
			if b, ok := best[p]; !ok || better(en, b) {
				best[p] = en
			}
		}
	}
	for p, en := range best {
		if en.Version >= limit {
			delete(best, p)
		}
	}
	return best
}

// behind returns the entries that a replica lacks: first those without data, then those with data,
// each group sorted by place. It ignores differing contents under the same version, because the
// wrong one fails its checksum.
func behind(best, mine map[place]wire.Entry) []wire.Entry {
	var direct, data []wire.Entry
	for p, en := range best {
		m, ok := mine[p]
		switch {
		case ok && m.Version >= en.Version && (m.Kind != wire.EntryPoison || en.Kind == wire.EntryPoison):
		case en.Kind == wire.EntryData:
			data = append(data, en)
		default:
			direct = append(direct, en)
		}
	}
	slices.SortFunc(direct, comparePlaces)
	slices.SortFunc(data, comparePlaces)
	return append(direct, data...)
}
