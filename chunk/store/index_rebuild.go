// This file rebuilds the index from the whole log, within the index's memory, and writes each page once:
//
//  1. The replay collects the changes. Whenever they fill the memory, they are sorted by page and written
//     to the index area as a run.
//  2. The runs are merged. That yields the changes region by region, and those of each page in the order of
//     the log. Each region is written when its last change has been applied.
//
// A store without free segments keeps in memory what it cannot write. An interrupted rebuild starts again.

package store

import (
	"cmp"
	"container/heap"
	"encoding/binary"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// runPieceBytes is how much of each run is in memory while they are merged.
const runPieceBytes = 32 << 10

// rebuild is a rebuild in progress. A collected change is the number of its chunk, and the change as
// in index_codec.go, from block 0 of the chunk.
type rebuild struct {
	s       *Store
	chunks  []*chunk
	numbers map[*chunk]uint64
	buf     []byte
	changes []collected
	total   int // changes of all runs
	runs    runHeap
	spare   []*segment
	kept    int // allocated spare segments that are left to the log
	synced  bool
	err     error // of the disk, while a segment was taken
}

// collected locates a change in rebuild.buf.
type collected struct {
	key      uint64 // the number of its chunk and its page
	from, to uint32
}

const collectedBytes = 16

func changeKey(chunk uint64, page uint32) uint64 { return chunk<<16 | uint64(page) }

// sortedRun is a run, and its next change.
type sortedRun struct {
	order  int
	pieces []runPiece
	d      decoder
	key    uint64
	next   pageChange
}

// runPiece is a part of a run, in the area or else in memory.
type runPiece struct {
	at      checkedBlob
	content []byte
}

// rebuildIndex replays the whole log into a new index.
func (s *Store) rebuildIndex(c *recovery) error {
	b := &rebuild{s: s, numbers: map[*chunk]uint64{}, spare: s.spareSegments(c)}
	s.replayTo, s.area.spare, c.mergeSteps = b.collect, b.takeSegment, len(c.chain)
	defer func() { s.replayTo, s.area.spare = nil, nil }()
	if len(c.roots) > 0 && c.roots[0].at > 0 { // the index was damaged, and not just missing
		s.badSums.Add(1)
	}
	if err := s.replay(c); err != nil {
		return err
	}
	if err := s.checkReads(c); err != nil {
		return err
	}
	s.lsn = c.cut - 1
	if err := b.endRun(false); err != nil {
		return err
	}
	s.area.open, s.area.filling = nil, false // the runs' segments will be freed
	if err := b.mergeRuns(func(done int) { s.reportRebuild(c, len(c.chain)+c.mergeSteps*done/b.total) }); err != nil {
		return err
	}
	s.area.filling, s.leaving = false, nil
	if err := s.writeAreaNow(); err != nil {
		return err
	}
	for _, g := range s.area.takeUnused() {
		g.state, g.tail, g.stale = segFree, 0, true
	}
	return b.err
}

// reportRebuild reports the steps up to one that begins now, if the whole log is being replayed.
func (s *Store) reportRebuild(c *recovery, step int) {
	for ; s.cfg.Rebuilding != nil && c.from == 0 && c.reported <= step; c.reported++ {
		s.cfg.Rebuilding(c.reported, len(c.chain)+c.mergeSteps)
	}
}

// spareSegments returns the free segments that may be overwritten before this opening has a head. Those are
// the ones that a later recovery has no reason to read.
func (s *Store) spareSegments(c *recovery) (spare []*segment) {
	recent := map[*segment]bool{}
	for _, b := range c.unsynced {
		recent[b.seg] = true
	}
	for _, u := range c.uses {
		recent[u.seg] = recent[u.seg] || u.gen >= c.head.gen
	}
	for _, g := range s.segs {
		if g.gen == 0 && !recent[g] {
			spare = append(spare, g)
		}
	}
	slices.SortStableFunc(spare, func(a, b *segment) int { return cmp.Compare(flagIf(b.stale, 1), flagIf(a.stale, 1)) })       // those have disk space
	slices.SortStableFunc(spare, func(a, b *segment) int { return cmp.Compare(flagIf(a.wasIndex, 1), flagIf(b.wasIndex, 1)) }) // those may have a bad sector
	return spare
}

// takeSegment implements area.spare. The log gets the first ones that the disk can allocate, or a store on a
// full file system could not go on.
func (b *rebuild) takeSegment() *segment {
	s := b.s
	if !b.synced && len(b.spare) > 0 { // the records that have freed them may not be durable yet
		if b.synced, b.err = true, disk.SyncAll(s.disk); b.err != nil {
			b.err = status.Errorf(status.IO, "sync the disk: %w", b.err)
		}
	}
	for b.err == nil && len(b.spare) > 0 {
		g := b.spare[0]
		b.spare = b.spare[1:]
		switch err := disk.AllocateAt(s.disk, offset(s.base(g)), offset(s.super.segBlocks)); {
		case err == nil && b.kept == reserveWrites:
			return g
		case err == nil:
			b.kept++
		case status.Of(err) != status.NoSpace:
			b.err = status.Errorf(status.IO, "allocate space on the disk: %w", err)
		}
	}
	return nil
}

// collect implements Store.replayTo.
func (b *rebuild) collect(c *chunk, n uint32, w pageChange) error {
	number, ok := b.numbers[c]
	if !ok {
		number, b.numbers[c], b.chunks = uint64(len(b.chunks)), uint64(len(b.chunks)), append(b.chunks, c)
	}
	from := len(b.buf)
	b.buf = appendChange(binary.AppendUvarint(b.buf, number), &w, n*pageBlocks+w.first, false)
	b.changes = append(b.changes, collected{changeKey(number, n), uint32(from), uint32(len(b.buf))})
	if int64(len(b.buf)+len(b.changes)*collectedBytes) < min(b.s.idx.limit/2, 1<<30) { // append may take half as much again
		return nil
	}
	return b.endRun(true)
}

// endRun turns the collected changes into a run.
func (b *rebuild) endRun(spill bool) error {
	slices.SortFunc(b.changes, func(a, b collected) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.from, b.from)) })
	b.total += len(b.changes)
	r := &sortedRun{order: len(b.runs)}
	var content []byte
	for i, c := range b.changes {
		if content = append(content, b.buf[c.from:c.to]...); len(content) < runPieceBytes && i+1 < len(b.changes) {
			continue
		}
		piece := runPiece{content: content}
		if content = nil; spill {
			if at, ok := b.s.addCheckedBlob(piece.content); ok {
				piece, content = runPiece{at: at}, piece.content[:0]
			}
		}
		r.pieces = append(r.pieces, piece)
		if err := cmp.Or(b.err, b.s.writeAreaNow()); err != nil {
			return err
		}
	}
	if b.runs, b.buf, b.changes = append(b.runs, r), b.buf[:0], b.changes[:0]; !spill {
		b.buf, b.changes = nil, nil
	}
	return nil
}

// advance decodes the next change of a run, and reports whether it has one.
func (b *rebuild) advance(r *sortedRun) (more bool, err error) {
	if !r.d.more() {
		if len(r.pieces) == 0 {
			return false, nil
		}
		piece := r.pieces[0]
		if r.pieces[0], r.pieces = (runPiece{}), r.pieces[1:]; piece.content == nil {
			if piece.content, err = b.s.readBlob(piece.at.blob, piece.at.matches); err == errCheckpoint {
				err = status.Errorf(status.IO, "rebuild the index: the disk does not return what was just written to it")
			}
		}
		r.d = decoder{b: piece.content, blocks: b.s.super.blocks()}
	}
	number := r.d.number()
	page, _ := r.d.change(&r.next, 0, maxChunkBlocks)
	must(err != nil || !r.d.bad, "a collected change does not decode")
	r.key = changeKey(number, page)
	return err == nil, err
}

// mergeRuns applies the changes of all runs.
func (b *rebuild) mergeRuns(progress func(changes int)) error {
	s := b.s
	var runs runHeap
	for _, r := range b.runs {
		if more, err := b.advance(r); err != nil {
			return err
		} else if more {
			runs = append(runs, r)
		}
	}
	heap.Init(&runs)
	for done := 0; len(runs) > 0; done++ {
		progress(done)
		r := runs[0]
		key, c, n := r.key, b.chunks[r.key>>16], uint32(uint16(r.key))
		if !c.leaving {
			if err := s.indexPage(c, n, &r.next); err != nil {
				return err
			}
		}
		if more, err := b.advance(r); err != nil {
			return err
		} else if more {
			heap.Fix(&runs, 0)
		} else {
			heap.Pop(&runs)
		}
		if k, ok := c.findRegion(n / regionPages); ok && (len(runs) == 0 || runs[0].key/regionPages != key/regionPages) {
			if err := b.endRegion(c.regions[k]); err != nil {
				return err
			}
		}
	}
	return nil
}

// endRegion writes a region that has all its changes, unless they all fit into memory.
func (b *rebuild) endRegion(r *region) error {
	s := b.s
	if len(b.runs) == 1 && s.idx.deltaMemory <= s.idx.deltaBudget() {
		return nil
	}
	defer s.idx.trimAll()
	return cmp.Or(s.mergeRegion(r), s.writeAreaNow())
}

// runHeap orders runs by their next change.
type runHeap []*sortedRun

func (h runHeap) Len() int      { return len(h) }
func (h runHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h *runHeap) Push(r any)   { *h = append(*h, r.(*sortedRun)) }

func (h runHeap) Less(i, j int) bool {
	return h[i].key < h[j].key || h[i].key == h[j].key && h[i].order < h[j].order
}

func (h *runHeap) Pop() any {
	last := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return last
}
