package store

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file merges one chunk of a layer whose snapshot was deleted with the layer's only child.
// Merge moves the layer's blocks up, except those that the child hides. MergeDown moves all of the
// child's blocks down, where they replace the layer's. Either way a read through both layers shows
// the same at every moment, and the deleted layer cannot be read by itself (checkChain).
//
//  1. gather finds the next blocks to move. Tombstones and poison are appended to the target
//     immediately.
//  2. The data of a window is read. Each block is verified and gets a new checksum for the
//     target layer. Corrupt blocks are listed for repair from a peer, and their window is skipped.
//     The merge then fails at the end of the chunk, so that one round of repairs is enough. It
//     fails at once after a read error, which may have blocked the disk for seconds.
//  3. Blocks that are still unchanged are appended with their versions, and the others are
//     examined again. The next window starts once they are written.
//  4. The source layer's blocks of the chunk are reset to holes. The log preserves order, so
//     after any crash either the old or the new entry exists. The reply is sent once this is
//     durable: the metadata may then drop the layer, and data that a power loss brought back
//     into it would be orphaned.
//
// Only one window of one merge is in progress at a time. An interrupted merge is requested again
// and skips the chunks that are done.

const (
	mergeWindow = 128  // data blocks of one window
	mergeScan   = 8192 // blocks scanned in one step
	maxMerges   = 64   // queued merges
)

type merge struct {
	c         *caller
	id        uint64 // of the request
	v         *vol
	kind      wire.Kind // Merge or MergeDown
	from      *chunk
	into      *chunk
	at        ids.Block // next block to examine
	staged    uint64    // LSN of the last copy; the next window waits for it
	blocks    []ids.Block
	scattered             // the data of blocks
	failure   *wire.Reply // names the first bad block; nil: there is none so far
	fetching  bool        // gather is waiting for index pages
	over      bool        // already answered; a pending read is discarded
}

// merge handles a Merge or MergeDown request.
func (s *Store) merge(c *caller, v *vol, q *wire.Request, out *outbox) error {
	rep := &wire.Reply{Kind: q.Kind, ID: q.ID}
	if v == nil {
		s.durably(c, rep, out)
		return nil
	}
	mark, there := v.mark(q.Layer)
	if !there || mark.into == 0 {
		out.fail(c, q.Kind, q.ID, status.Errorf(status.NotFound, "layer %d of volume %d is not being merged", q.Layer, q.Volume))
		return nil
	}
	source, target := q.Layer, mark.into
	if q.Kind == wire.MergeDown {
		if source, target = target, source; source != ids.LayerID(q.Block) { // the writer knows only of that child that it is frozen
			out.fail(c, q.Kind, q.ID, status.Errorf(status.NotFound, "layer %d of volume %d is not the child of layer %d", q.Block, q.Volume, q.Layer))
			return nil
		}
	}
	from := v.chunk(q.Chunk, source, false)
	if from == nil || s.idx.empty(from) && !slices.ContainsFunc(s.merges, func(m *merge) bool { return m.into == from }) {
		s.durably(c, rep, out)
		return nil
	}
	if len(s.merges) >= maxMerges {
		out.fail(c, q.Kind, q.ID, status.Errorf(status.Unavailable, "%d merges are already queued", maxMerges))
		return nil
	}
	m := &merge{c: c, id: q.ID, v: v, kind: q.Kind, from: from, into: v.chunk(q.Chunk, target, true)}
	s.merges = append(s.merges, m)
	return nil
}

// wantForMerge names the pages of the source, and those of the target that cover the same blocks.
func (s *Store) wantForMerge(m *merge) {
	if m.over { // its layers may be gone
		return
	}
	for i := range m.from.pages {
		s.idx.wantAt(m.from, i)
		s.idx.want(m.into, ids.Block(m.from.pages[i].n)*pageBlocks, 1)
	}
}

// stepMerges advances the first queued merge as far as it can.
func (s *Store) stepMerges(out *outbox) error {
	for len(s.merges) > 0 && !s.stopped() {
		m := s.merges[0]
		if m.reading || m.fetching || s.written < m.staged || !s.roomFor(mergeWindow, reserveWrites) || s.stagedBytes() > maxStaged/4 {
			return nil
		}
		paced := s.guestsCommit()
		if paced && !s.merging.ready(s) {
			return nil
		}
		m.fetching = !s.resident(func() { s.wantForMerge(m) }, func(out *outbox) error {
			m.fetching = false
			return s.stepMerges(out)
		})
		if m.fetching {
			return nil
		}
		window := mergeWindow
		if paced {
			window = smallWindow
		}
		done, err := s.gather(m, window)
		if err != nil {
			return err
		}
		switch {
		case len(m.blocks) > 0:
			if s.occupied()+uint64(len(m.blocks)) > s.mergeLimit() {
				s.endMerge(m, status.NoSpace, errFull.Error(), out)
				continue
			}
			if paced {
				s.merging.begin(s)
			}
			m.read(s, out, func() { s.mergeWindowRead(m) })
			return nil
		case done && m.failure != nil:
			s.removeMerge(m)
			out.reply(m.c, m.failure)
		case done:
			if err := s.emptyLayer(m); err != nil {
				return err
			}
			m.over = true
			s.merges = s.merges[1:]
			s.durably(m.c, &wire.Reply{Kind: m.kind, ID: m.id}, out)
		default:
			m.staged = s.lsn // no data in the scanned range; continue once the log is written
			if s.written < s.lsn {
				return nil
			}
		}
	}
	return nil
}

// gather collects the next window. done reports that it reached the end of the chunk.
func (s *Store) gather(m *merge, window int) (done bool, err error) {
	m.blocks, m.ents, m.tags, m.places = m.blocks[:0], m.ents[:0], m.tags[:0], m.places[:0]
	end := m.from.end()
	for scanned := 0; m.at < end && len(m.blocks) < window && scanned < mergeScan; scanned++ {
		if next := m.from.next(m.at); next > m.at {
			m.at = next
			continue
		}
		e, err := s.idx.get(m.from, m.at)
		if err != nil {
			return false, err
		}
		var at place
		if isCompressed(e.loc) {
			at, _ = s.idx.placeOf(m.from, m.at) // it is where the entry was
		}
		switch {
		case e.kind == kindHole || !s.unshadowed(m, m.at):
			m.at++
		case e.kind == kindData && s.unwritten(e.loc, at) != nil:
			m.staged = s.lsn // just repaired, and not yet written
			return false, nil
		case e.kind == kindData:
			if m.v.tagged {
				tag, err := s.idx.tag(m.from, m.at)
				if err != nil {
					return false, err
				}
				m.tags = append(m.tags, tag)
			}
			m.blocks, m.ents, m.places = append(m.blocks, m.at), append(m.ents, e), append(m.places, at)
			m.at++
		default:
			n, err := s.sameMarks(m, e, end)
			if err != nil {
				return false, err
			}
			if err := s.appendRun(m.into, run{kind: e.kind, block: m.at, n: n, version: e.version}); err != nil {
				return false, err
			}
			m.at += ids.Block(n)
			m.staged = s.lsn
		}
	}
	return m.at >= end, nil
}

// unshadowed reports whether the source layer's entry of a block is the one that a read through
// both layers finds.
func (s *Store) unshadowed(m *merge, b ids.Block) bool {
	return m.kind == wire.MergeDown || !s.idx.has(m.into, b)
}

// sameMarks counts the unshadowed blocks from m.at on with the mark e.
func (s *Store) sameMarks(m *merge, e entry, end ids.Block) (n uint32, err error) {
	for b := m.at; b < end && n < mergeScan; b++ {
		o, err := s.idx.get(m.from, b)
		if err != nil {
			return 0, err
		}
		if o.kind != e.kind || o.version != e.version || !s.unshadowed(m, b) {
			break
		}
		n++
	}
	return n, nil
}

// mergeWindowRead copies the window after it has been read.
func (s *Store) mergeWindowRead(m *merge) {
	sums, bad := m.verify()
	var out outbox
	s.mu.Lock()
	s.withPages(func() { s.wantForMerge(m) }, func(out *outbox) error {
		m.finish(s)
		defer s.merging.copied(s)
		switch {
		case m.over || s.stopped():
		case m.failed.Load():
			s.skipWindow(m, bad)
			s.removeMerge(m)
			out.reply(m.c, m.failure)
		case len(bad) > 0:
			s.skipWindow(m, bad)
		case m.failure != nil && m.kind == wire.MergeDown: // the next attempt would copy the window again
		default:
			return s.copyMerge(m, sums)
		}
		return nil
	}, &out)
	s.proceed(&out)
	s.cond.Broadcast()
	s.unlock(&out)
}

// skipWindow lists the window's bad blocks for repair, and keeps the merge from emptying its source.
// After a read error they include all blocks of that read, which spares the disk the search for the
// unreadable one.
func (s *Store) skipWindow(m *merge, bad []int) {
	first := m.blocks[0]
	for _, i := range slices.Backward(bad) {
		first = m.blocks[i]
		s.bad.add(badKey{m.v.id, m.from.id, m.from.layer, first}, m.ents[i])
	}
	if m.failure == nil {
		m.failure = &wire.Reply{Kind: m.kind, ID: m.id, Status: status.Corrupt, Block: first,
			Detail: fmt.Sprintf("layer %d cannot be merged: its block %d cannot be read", m.from.layer, first)}
	}
}

// verify computes the checksums of the window's blocks for the target layer. bad has the indexes of
// the corrupt and the unreadable blocks. A compressed block is decoded for that, but stays as it is.
func (m *merge) verify() (sums []uint32, bad []int) {
	decoded := make([]byte, blockBytes)
	for i, b := range m.blocks {
		e, data, intact := m.from.describe(b, &m.ents[i], m.tags.at(i), m.places[i]), m.block(i), false
		if e.Size == 0 {
			intact = e.Holds(m.v.id, data)
		} else {
			data, intact = decoded, expand(m.v.id, e, decoded, data)
		}
		if m.unread[i] || !intact {
			bad = append(bad, i)
		}
		e.Layer, e.Sum = m.into.layer, wire.SealedSum(m.v.id, e.Chunk, m.into.layer, b, e.Version, data, e.Tag)
		if sums = append(sums, e.Sum); e.Size > 0 {
			e.Stamp(m.v.id, m.block(i))
		}
	}
	return sums, bad
}

// copyMerge appends the blocks that have not changed since they were gathered.
func (s *Store) copyMerge(m *merge, sums []uint32) error {
	fits := func(i int) (bool, error) {
		e, err := s.idx.get(m.from, m.blocks[i])
		if err != nil || e.version != m.ents[i].version || e.kind != kindData || e.sum != m.ents[i].sum {
			return false, err
		}
		return s.unshadowed(m, m.blocks[i]), nil
	}
	var compressed []compressedBlock
	for i := 0; i < len(m.blocks); {
		n := 0
		for ; i+n < len(m.blocks); n++ {
			if n > 0 && (m.blocks[i+n] != m.blocks[i]+ids.Block(n) || m.ents[i+n].version != m.ents[i].version || m.places[i] != 0 || m.places[i+n] != 0) {
				break
			}
			ok, err := fits(i + n)
			if err != nil {
				return err
			}
			if !ok {
				break
			}
		}
		if n == 0 {
			m.at = min(m.at, m.blocks[i])
		} else if m.places[i] != 0 {
			compressed = append(compressed, compressedBlock{c: m.into, block: m.blocks[i], sum: sums[i], version: m.ents[i].version, data: m.block(i)})
		} else {
			err := s.appendRun(m.into, run{kind: kindData, block: m.blocks[i], n: uint32(n), version: m.ents[i].version,
				sums: sums[i : i+n], tags: m.tags.part(i, i+n), data: m.buf[i*blockBytes : (i+n)*blockBytes]})
			if err != nil {
				return err
			}
		}
		i += max(n, 1)
	}
	err := s.appendCompressed(compressed)
	m.staged = s.lsn
	return err
}

// emptyLayer resets the source layer's blocks of the chunk to holes. These records follow the copies in
// the log.
func (s *Store) emptyLayer(m *merge) error {
	for pages := m.from.pages; len(pages) > 0; {
		k := 1
		for k < len(pages) && pages[k].n == pages[k-1].n+1 {
			k++
		}
		if err := s.appendRun(m.from, run{kind: kindHole, block: ids.Block(pages[0].n) * pageBlocks, n: uint32(k * pageBlocks)}); err != nil {
			return err
		}
		pages = pages[k:]
	}
	return nil
}

// endMerge fails a merge.
func (s *Store) endMerge(m *merge, k status.Kind, why string, out *outbox) {
	s.removeMerge(m)
	out.reply(m.c, &wire.Reply{Kind: m.kind, ID: m.id, Status: k, Detail: why})
}

func (s *Store) removeMerge(m *merge) {
	m.over = true
	s.merges = slices.DeleteFunc(s.merges, func(o *merge) bool { return o == m })
}

// abortMerges fails the merges that match.
func (s *Store) abortMerges(match func(*merge) bool, k status.Kind, why string, out *outbox) {
	for _, m := range slices.Clone(s.merges) {
		if match(m) {
			s.endMerge(m, k, why, out)
		}
	}
}
