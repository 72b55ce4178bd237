package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"

	"github.com/cairnstore/cairn/chunk/disk"
)

// This file implements appending to the log:
//
//  1. append places a record in the open batch, starting a new batch, group or segment if
//     necessary. From then on the index points to it.
//  2. pump submits the oldest group as one disk write, if no write is in flight. Records that
//     arrive meanwhile collect in the next group.
//  3. wrote answers the group's requests and repeats step 2.
//
// Only one write is in flight at a time, so groups are written in LSN order. With a disk.Stage, a group
// is usually built in the stage's memory, and its write completes at once.

const (
	// groupBytes is the size at which a group takes no more batches.
	groupBytes = 1 << 20
	// maxStaged limits the bytes that are staged but not yet written. Further writes wait.
	maxStaged = 32 << 20
	// maxWaiting is the backlog of waiting writes from which the store gets rid of what it can. It refuses none:
	// writers wait for its replies, and bound what they have outstanding (chunk/volume, chunk/server).
	maxWaiting = 128 << 20
	// keptSpares limits the groups kept for reuse.
	keptSpares = 4
)

// group is a sequence of batches in one segment that go to the disk in one write.
type group struct {
	seg     *segment
	start   uint32 // first block, in the segment
	buf     []byte
	own     []byte // a buffer that is not the stage's, and may be buf
	heads   []int  // offsets of its batches in buf
	last    uint64 // LSN of its last batch
	kept    uint16 // records that a partial write has kept (partial_batch.go)
	done    []answer
	waiting []*read // reads waiting for its data
	op      disk.Op
	bufs    [1][]byte // backing array of op.Bufs
}

// answer is a reply to send once its group is written.
type answer struct {
	c   *caller
	rep *wire.Reply
}

// staged locates an appended record, in memory and on disk. The caller must fill in the buffers
// before the next append.
type staged struct {
	payload []byte
	data    []byte // the blocks of a data record
	loc     uint64 // see entry
}

// append stages r and reserves payload bytes after it.
func (s *Store) append(r *record, payload int) (staged, error) {
	blocks := uint32(0)
	if r.kind == kindData {
		blocks = r.count
	}
	if err := s.makeRoom(recordFixed+payload, blocks); err != nil {
		return staged{}, err
	}
	g, b := s.group, &s.batch
	head := g.heads[len(g.heads)-1]
	out := staged{loc: s.locate(g.seg, g.start+uint32(head/blockBytes))}
	if blocks > 0 {
		out.loc = s.locate(g.seg, g.seg.tail)
		n := len(g.buf)
		g.grow(int(blocks) * blockBytes)
		out.data = g.buf[n:]
		g.seg.tail += blocks
		b.blocks += uint16(blocks)
	}
	out.payload = s.addRecord(r, payload)
	return out, nil
}

// addRecord adds r to the open batch, which must have room, and returns the buffer for its payload.
func (s *Store) addRecord(r *record, payload int) []byte {
	g, b := s.group, &s.batch
	at := g.buf[g.heads[len(g.heads)-1]+batchFixed+int(b.used):]
	b.used += uint16(recordFixed + payload)
	b.records++
	return r.encode(at)[:payload]
}

// grow extends the buffer by n bytes without clearing them. It stays aligned for direct I/O.
func (g *group) grow(n int) {
	need := len(g.buf) + n
	if cap(g.buf) < need {
		if cap(g.own) < need {
			g.own = disk.Aligned(max(2*cap(g.own), need, groupBytes/4))[:0]
		}
		g.buf = append(g.own, g.buf...)
	}
	g.buf = g.buf[:need]
}

// runRoom returns how many of n blocks, with size bytes of payload each, a data record can take in
// the current batch. 0 means that a new batch is needed.
func (s *Store) runRoom(n uint32, size int) uint32 {
	if s.group == nil || s.open == nil {
		return 0
	}
	room := batchRoom - int(s.batch.used) - recordFixed
	return min(n, uint32(max(room/size, 0)), s.super.segBlocks-s.open.tail)
}

// makeRoom starts a batch, group or segment as needed to fit a record of size bytes and its data
// blocks.
func (s *Store) makeRoom(size int, blocks uint32) error {
	if s.open != nil && s.group != nil && batchRoom-int(s.batch.used) >= size && s.super.segBlocks-s.open.tail >= blocks && s.group.fits(blocks) {
		return nil
	}
	s.mu.completeIndex()
	s.endBatch()
	if s.open == nil || s.super.segBlocks-s.open.tail < 1+blocks {
		if err := s.openSegment(); err != nil {
			return err
		}
		if batchRoom-int(s.batch.used) >= size {
			return nil // it fits after the head's last table
		}
		s.endBatch()
	}
	s.beginBatch()
	return nil
}

// beginBatch starts a batch in the open segment and logs the durable versions that have changed.
func (s *Store) beginBatch() {
	if s.group != nil && (len(s.group.buf) >= groupBytes || s.group.kept > 0) {
		s.group = nil
	}
	if s.group == nil {
		s.group = s.newGroup()
		s.queue = append(s.queue, s.group)
	}
	g := s.group
	s.lsn++
	head := len(g.buf)
	g.grow(blockBytes)
	g.heads = append(g.heads, head)
	g.last = s.lsn
	s.batch = batchHead{opening: s.opening, mark: s.super.mark(), gen: s.open.gen, lsn: s.lsn, at: s.locate(s.open, s.open.tail)}
	s.batch.begin(g.buf[head:])
	g.seg.noteBatch()
	g.seg.tail++
	if s.inHead {
		s.batch.flags = flagHead // the head already lists all durable versions
	} else {
		s.addDurable()
	}
}

// addDurable logs pending durable versions in a new batch, using about a quarter of it at most.
func (s *Store) addDurable() {
	for len(s.unlogged) > 0 && int(s.batch.used) < batchRoom/4 {
		v := s.unlogged[len(s.unlogged)-1]
		s.unlogged = s.unlogged[:len(s.unlogged)-1]
		if v.logged >= v.durable || s.vols[v.id] != v {
			continue
		}
		r := v.record()
		s.addRecord(&r, 0)
		v.logged = v.durable
	}
}

// record returns the log record of a volume's state.
func (v *vol) record() record {
	r := record{kind: kindVolume, volume: uint64(v.id), version: uint64(v.durable), layer: uint32(v.epoch)}
	if v.intact {
		r.flags = flagIntact
	}
	return r
}

// endBatch closes the open batch, if there is one.
func (s *Store) endBatch() {
	if s.group == nil || s.batch.lsn == 0 {
		return
	}
	s.batch.end(s.group.buf[s.group.heads[len(s.group.heads)-1]:])
	s.batch = batchHead{used: batchRoom}
}

// openSegment closes the open segment and starts the next one by writing its head.
func (s *Store) openSegment() error {
	if s.headBlocks()*16 > s.super.segBlocks*headMost {
		return status.Errorf(status.TooBig, "the store's tables of %d volumes and %d segments do not fit into a segment's head", len(s.vols), len(s.segs))
	}
	if len(s.free) == 0 {
		return status.Errorf(status.Internal, "the log has no free segment left: its reserve was used up")
	}
	g := s.free[0]
	s.free, s.ample = s.free[1:], 0
	if old := s.open; old != nil {
		old.state, old.last = segClosed, s.lsn
		s.compressor.closed(old)
		if old.live == 0 && old.marks == 0 {
			s.dead = append(s.dead, old)
		}
	}
	s.pruneDrops()
	s.pruneGaps()
	s.group = nil
	g.state, g.gen, g.opening, g.tail, g.written, g.markRecords, g.retry = segOpen, s.lsn+1, s.opening, 0, 0, 0, backoff{}
	s.open, g.starts = g, nil
	return s.writeHead()
}

// newGroup returns an empty group at the end of the open segment.
func (s *Store) newGroup() *group {
	var g *group
	if n := len(s.spares); n > 0 {
		g, s.spares = s.spares[n-1], s.spares[:n-1]
	} else {
		g = &group{}
		g.op = disk.Op{Kind: disk.Write, Direct: true, Bufs: g.bufs[:], Done: func(err error) { s.wrote(g, err) }}
	}
	g.seg, g.start, g.kept = s.open, s.open.tail, 0
	if s.cfg.Stage != nil && s.serving && !s.stopped() && s.writing == nil && len(s.queue) == 0 {
		g.buf = s.cfg.Stage.Buffer()
	}
	if cap(g.buf) == 0 {
		g.buf = g.own
	}
	return g
}

// pump submits the oldest group if no write is in flight, and starts a sync if one is due.
func (s *Store) pump(out *outbox) {
	if s.failed != nil {
		return
	}
	if s.writing == nil && len(s.queue) > 0 && !(out.keepOpen && s.keepPartial(out)) {
		g := s.queue[0]
		s.queue = slices.Delete(s.queue, 0, 1)
		if g != s.group || g.kept == 0 || g.kept != s.batch.records {
			s.habit.wrote()
		}
		if g == s.group {
			s.endBatch()
			s.group = nil
		}
		for _, h := range g.heads {
			finishBatch(g.buf[h:], s.durable, s.written)
		}
		s.writing, s.marked = g, s.durable
		s.logged += int64(len(g.buf))
		g.bufs[0], g.op.Off, g.op.Log = g.buf, offset(s.locate(g.seg, g.start)), s.serving
		out.ops = append(out.ops, &g.op)
	}
	s.startSync(out)
}

// wrote completes the write in flight.
func (s *Store) wrote(g *group, err error) {
	out := outboxes.Get().(*outbox)
	s.mu.Lock()
	s.writing = nil
	if err != nil {
		s.fail(status.Errorf(status.IO, "write to the disk: %w", err), out)
	}
	if s.failed != nil {
		g.abandon(s.failed, out)
		s.cond.Broadcast()
	} else {
		must(s.written < g.last && g.last <= s.lsn, "the log was written out of order")
		s.written = g.last
		g.seg.written = g.start + uint32(len(g.buf)/blockBytes)
		must(g.seg.written <= g.seg.tail && g.seg.tail <= s.super.segBlocks, "a segment was written beyond its end")
		g.answerAll(out)
		for _, r := range g.waiting {
			if s.lookupAgain(r, out) == errMiss {
				s.await(func(out *outbox) error { return s.lookupAgain(r, out) })
			}
		}
		if len(s.spares) < keptSpares {
			g.buf, g.heads, g.waiting = nil, g.heads[:0], nil
			s.spares = append(s.spares, g)
		}
		s.proceed(out)
	}
	s.unlock(out)
	out.recycle()
}

// answerAll sends the replies that were waiting for the group.
func (g *group) answerAll(out *outbox) {
	for _, a := range g.done {
		out.reply(a.c, a.rep)
	}
	g.done = emptied(g.done)
}

// abandon fails all requests that were waiting for the group.
func (g *group) abandon(err error, out *outbox) {
	for _, a := range g.done {
		*a.rep = wire.Reply{Kind: a.rep.Kind, ID: a.rep.ID, Status: status.Of(err), Detail: err.Error()}
		out.reply(a.c, a.rep)
	}
	for _, r := range g.waiting {
		out.fail(r.c, wire.Read, r.id, err)
	}
	g.done, g.waiting = nil, nil
}

// fail stops the store permanently. A disk that has failed once is not trusted, and a failed sync
// may have dropped the data that it should have persisted.
func (s *Store) fail(err error, out *outbox) {
	if s.failed == nil {
		s.failed = err
		s.halted.Store(true)
	}
	for _, g := range s.queue {
		g.abandon(s.failed, out)
	}
	s.queue, s.group = nil, nil
	for _, w := range s.syncs {
		if w.rep != nil {
			out.fail(w.c, w.rep.Kind, w.rep.ID, s.failed)
		}
	}
	s.syncs = nil
	for _, w := range s.waiting {
		out.fail(w.c, w.q.Kind, w.q.ID, s.failed)
	}
	s.waiting, s.waitingBytes = nil, 0
	s.abortMerges(func(*merge) bool { return true }, status.Of(s.failed), s.failed.Error(), out)
	s.cond.Broadcast()
}

// afterAppends sends rep once everything staged so far is written.
func (s *Store) afterAppends(c *caller, rep *wire.Reply, out *outbox) {
	switch {
	case len(s.queue) > 0:
		g := s.queue[len(s.queue)-1]
		g.done = append(g.done, answer{c, rep})
	case s.writing != nil:
		s.writing.done = append(s.writing.done, answer{c, rep})
	default:
		out.reply(c, rep)
	}
}

// unwritten returns the group that holds a data block, or nil if the block is already written.
func (s *Store) unwritten(loc uint64, p place) *group {
	g := s.segOf(loc)
	if isCompressed(loc) {
		loc = s.locate(g, uint32(p.offset()/blockBytes))
	}
	if uint32(loc-s.base(g)) < g.written {
		return nil
	}
	in := func(o *group) bool {
		at := uint32(loc - s.base(g))
		return o != nil && o.seg == g && at >= o.start && at < o.start+uint32(len(o.buf)/blockBytes)
	}
	if in(s.writing) {
		return s.writing
	}
	for _, o := range s.queue {
		if in(o) {
			return o
		}
	}
	return nil
}

// stagedBytes returns the bytes that are staged but not yet written.
func (s *Store) stagedBytes() int64 {
	var n int64
	for _, g := range s.queue {
		n += int64(len(g.buf))
	}
	if s.writing != nil {
		n += int64(len(s.writing.buf))
	}
	return n
}

// run is a sequence of consecutive blocks of one chunk with the same kind and version.
type run struct {
	kind kind
	// flags is flagBad if the data does not match its checksum. Such a block stays unreadable.
	// Without the flag, recovery would mistake it for a torn tail and truncate the log there.
	flags   uint8
	block   ids.Block
	n       uint32
	version ids.Version
	sums    []uint32 // one per data block
	tags    tags
	data    []byte
	from    uint64 // where the data is now, if it is a copy of live blocks; otherwise 0
}

// tags holds the authentication tags of some blocks, in order. It is nil if none is encrypted.
type tags []wire.Tag

// tagsIf returns the tags for a single block, or nil if it is unencrypted.
func tagsIf(t wire.Tag) tags {
	if t == (wire.Tag{}) {
		return nil
	}
	return tags{t}
}

func (t tags) at(i int) wire.Tag {
	if len(t) == 0 {
		return wire.Tag{}
	}
	return t[i]
}

// part returns the tags of blocks [i, j).
func (t tags) part(i, j int) tags {
	if len(t) == 0 {
		return nil
	}
	return t[i:j]
}

// appendRun stages a run in as few records as possible and points the index at them.
func (s *Store) appendRun(c *chunk, w run) error {
	r := record{kind: w.kind, flags: w.flags, volume: uint64(c.v.id), chunk: uint64(c.id), layer: uint32(c.layer), version: uint64(w.version)}
	if w.kind == kindData && w.tags != nil {
		r.flags |= flagTags
	}
	for block, left := uint32(w.block), w.n; left > 0; block, left = block+r.count, left-r.count {
		r.block, r.count = block, left
		if w.kind == kindData {
			if r.count = s.runRoom(left, r.perBlock()); r.count == 0 {
				if err := s.makeRoom(recordFixed+r.perBlock(), 1); err != nil {
					return err
				}
				r.count = s.runRoom(left, r.perBlock())
			}
		}
		st, err := s.append(&r, r.payloadSize())
		if err != nil {
			return err
		}
		if r.payload = st.payload; w.kind == kindData {
			w.fill(&r, st.data)
		} else {
			s.segOf(st.loc).markRecords++
		}
		from := w.from
		if from != 0 {
			from += uint64(block - uint32(w.block))
		}
		if s.mu.collect && w.kind == kindData {
			s.mu.add(c, &r, st.loc)
		} else if err := s.index(c, &r, st.loc, from); err != nil {
			return err
		}
	}
	return nil
}

// fill copies a data record's blocks, checksums and tags into its staged buffers.
func (w *run) fill(r *record, to []byte) {
	i := int(r.block) - int(w.block)
	for j, sum := range w.sums[i : i+int(r.count)] {
		le.PutUint32(r.payload[sumBytes*j:], sum)
	}
	for j, tag := range w.tags.part(i, i+int(r.count)) {
		copy(r.payload[sumBytes*int(r.count)+tagBytes*j:], tag[:])
	}
	disk.Copy(to, w.data[i*blockBytes:])
}
