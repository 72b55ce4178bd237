package store

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements reads:
//
//  1. read, with the lock held, looks up each block in the first layer of the chain that has
//     it, and pins the segments. If a block is not on disk yet, the read waits for its group.
//  2. startRead, without the lock, copies what is in memory (read_cache.go). For the rest, it issues one
//     disk read per contiguous run, or per group of nearby ones (read_runs.go), into the read's own buffer.
//  3. finishRead verifies every block against its checksum before replying.

// read is a read request in progress.
type read struct {
	c          *caller
	id         uint64
	left       atomic.Int32
	flags      uint16
	into       bool // buf belongs to the caller and is valid only during its Submit
	attempt    attempt
	loan       *wire.Loan // of the caller's buf
	vol        ids.VolumeID
	chunk      ids.ChunkID
	layer      ids.LayerID
	block      ids.Block
	buf        []byte // destination
	ents       []entry
	few        [4]entry // backing array of ents for a small read
	chain      []ids.LayerID
	depth      []uint16  // per entry: 0 for layer, i for chain[i-1]; nil without a chain
	fewDep     [4]uint16 // backing array of depth for a small read
	failed     atomic.Pointer[error]
	generation uint64       // of the chunk, for a frozen read
	more       *readDetails // nil unless it may have encrypted or compressed blocks; a pointer keeps the struct small
	run        *runRead     // for the usual read, which has only one run; kept for reuse
}

// readDetails has slices that are nil, or parallel to the entries of a read.
type readDetails struct {
	tags   tags
	places places
	stored []bool // the buffer has the block in its compressed form
	decode int    // blocks that were compressed when they were read
}

// spareReads holds those that were answered from their data.
var spareReads = sync.Pool{New: func() any { return &read{run: new(runRead)} }}

// attempt says what is known of earlier reads of the same blocks.
type attempt uint8

const (
	firstAttempt attempt = iota
	knownBad             // its only block is listed as bad
	repeated             // after a wrong checksum (reread.go)
)

// read handles a Read request.
func (s *Store) read(c *caller, v *vol, q *wire.Request, out *outbox) error {
	r := spareReads.Get().(*read)
	r.c, r.id, r.flags, r.vol, r.chunk, r.layer, r.block, r.chain = c, q.ID, q.Flags, q.Volume, q.Chunk, q.Layer, q.Block, q.Chain
	small := int(q.Count) <= len(r.few)
	if small {
		r.ents = r.few[:q.Count]
	} else {
		r.ents = make([]entry, q.Count)
	}
	switch {
	case len(q.Chain) == 0:
	case small:
		r.depth = r.fewDep[:q.Count]
	default:
		r.depth = make([]uint16, q.Count)
	}
	if n := int(q.Count) * blockBytes; len(q.Into) >= n {
		r.buf, r.into, r.loan = q.Into[:n], true, q.Loan
	}
	return s.lookup(v, r, out)
}

// lookupAgain continues a read that has waited for a group. It returns errMiss or nil.
func (s *Store) lookupAgain(r *read, out *outbox) error {
	err := s.failed
	if err == nil {
		err = s.lookup(s.vols[r.vol], r, out)
	}
	if err == errMiss && s.closed {
		s.awaitNothing()
		out.fail(r.c, wire.Read, r.id, errShutdown)
		return nil
	}
	if err == nil || err == errMiss {
		return err
	}
	s.fail(err, out)
	out.fail(r.c, wire.Read, r.id, err)
	return nil
}

// lookup fills in the entries of a read, or makes it wait for an unwritten group. It returns errMiss
// if it needs an evicted page.
func (s *Store) lookup(v *vol, r *read, out *outbox) error {
	clear(r.ents)
	r.more = nil
	var long *longChain
	var err error
	if v != nil && isLong(r.flags, r.chain) {
		long, err = v.longChain(r)
	} else {
		err = v.checkChain(r.layer, r.chain, r.flags&wire.FlagRaw != 0)
	}
	if err != nil {
		out.fail(r.c, wire.Read, r.id, err)
		return nil
	}
	if r.flags&wire.FlagFrozen != 0 && (v == nil || len(v.layers(r.chunk)) == 0) {
		why := status.Errorf(status.NotFound, "this store has no data for chunk %d of volume %d", r.chunk, r.vol)
		out.reply(r.c, &wire.Reply{Kind: wire.Read, ID: r.id, Status: status.NotFound, Count64: 1, Incarnation: s.incarnation, Detail: why.Error()})
		return nil
	}
	if r.flags&wire.FlagFrozen != 0 {
		r.generation = s.generationOf(v, r.chunk)
	}
	if long != nil {
		err = s.resolveLong(v, long, r)
	} else if err = s.resolve(v, r); err == nil && v != nil && v.tagged {
		err = s.findTags(v, r)
	}
	if err == nil && s.saved > 0 {
		err = s.findPlaces(v, r)
	}
	if err != nil {
		return err
	}
	if r.more != nil && r.flags&wire.FlagEntries == 0 && slices.ContainsFunc(r.more.tags, func(t wire.Tag) bool { return t != wire.Tag{} }) {
		out.fail(r.c, wire.Read, r.id, status.Errorf(status.Permission, "chunk %d of volume %d is encrypted, but the read does not request tags", r.chunk, r.vol))
		return nil
	}
	empty := r.flags&wire.FlagSparse != 0 && !slices.ContainsFunc(r.ents, func(e entry) bool { return e.kind != kindHole })
	if r.flags&wire.FlagEntries != 0 && (r.flags&wire.FlagNoData != 0 || empty) {
		out.reply(r.c, r.withEntries(&wire.Reply{Kind: wire.Read, ID: r.id}))
		return nil
	}
	for i := range r.ents {
		e := &r.ents[i]
		if e.kind == kindPoison {
			out.reply(r.c, &wire.Reply{Kind: wire.Read, ID: r.id, Status: status.Poison, Block: r.block + ids.Block(i),
				Detail: status.Errorf(status.Poison, "block %d has no intact replica and is unreadable until it is overwritten", r.block+ids.Block(i)).Error()})
			return nil
		}
		if e.kind != kindData {
			continue
		}
		if g := s.unwritten(e.loc, r.place(i)); g != nil {
			r.into, r.buf = false, nil // the reply comes after Submit has returned
			g.waiting = append(g.waiting, r)
			return nil
		}
	}
	for i := range r.ents {
		if e := &r.ents[i]; e.kind == kindData {
			s.segOf(e.loc).pins.Add(1)
		}
	}
	if len(s.bad.known) > 0 && len(r.ents) == 1 && s.bad.known[badKey{r.vol, r.chunk, r.layerOf(0), r.block}].loc == r.ents[0].loc {
		r.attempt = knownBad
	}
	s.defrag.noteRead(v, r)
	out.reads = append(out.reads, r)
	return nil
}

// resolve finds each block of a read in the chain of layers.
func (s *Store) resolve(v *vol, r *read) error {
	if v == nil {
		return nil
	}
	if r.depth == nil {
		if ch := v.chunk(r.chunk, r.layer, false); ch != nil {
			return s.idx.entries(ch, r.block, r.ents)
		}
		return nil
	}
	clear(r.depth)
	layers, layer := v.layers(r.chunk), r.layer // ascending; the chain descends
	left := len(r.ents)
	for d := 0; d <= len(r.chain) && left > 0; d++ {
		if d > 0 {
			layer = r.chain[d-1]
		}
		for len(layers) > 0 && layers[len(layers)-1].layer > layer {
			layers = layers[:len(layers)-1]
		}
		if len(layers) == 0 {
			break
		}
		ch := layers[len(layers)-1]
		if ch.layer != layer {
			continue
		}
		n, err := s.fill(ch, r, uint16(d))
		if err != nil {
			return err
		}
		left -= n
	}
	return nil
}

// fill takes entries from ch for the blocks that no higher layer had, and returns how many it
// found.
func (s *Store) fill(ch *chunk, r *read, depth uint16) (found int, err error) {
	for i := range r.ents {
		b := r.block + ids.Block(i)
		if r.ents[i].kind != kindHole || !s.idx.has(ch, b) {
			continue
		}
		if err := s.idx.entries(ch, b, r.ents[i:i+1]); err != nil {
			return found, err
		}
		r.depth[i] = depth
		found++
	}
	return found, nil
}

// findTags finds the tags of a read's blocks.
func (s *Store) findTags(v *vol, r *read) error {
	found := make(tags, len(r.ents))
	for i := range r.ents {
		if r.ents[i].kind != kindData {
			continue
		}
		tag, err := s.idx.tag(v.chunk(r.chunk, r.layerOf(i), false), r.block+ids.Block(i))
		if err != nil {
			return err
		}
		found[i] = tag
	}
	r.more = &readDetails{tags: found}
	return nil
}

func (r *read) tag(i int) wire.Tag {
	if r.more == nil {
		return wire.Tag{}
	}
	return r.more.tags.at(i)
}

// layerOf returns the layer entry i was found in.
func (r *read) layerOf(i int) ids.LayerID {
	if r.depth == nil || r.depth[i] == 0 {
		return r.layer
	}
	return r.chain[r.depth[i]-1]
}

// startRead reads the runs of a read whose segments are pinned.
func (s *Store) startRead(r *read, out *outbox) {
	if r.into && r.loan.Use(func() bool { return s.readInto(r, out) }) {
		return
	}
	asked := r.into && len(r.ents) == 1 // this block is known not to be in memory
	// A buffered read of a bad block may have failed only for a neighbouring block.
	direct := s.cfg.Cache != nil || r.flags&wire.FlagDirect != 0 || r.attempt == knownBad
	r.into, r.buf = false, buffers.Get(len(r.ents)*blockBytes)
	runs := make([]diskRun, 0, len(r.few))
	eachRun(r.ents, r.buf, func(i int, b []byte) bool {
		n := 0
		if !asked {
			n = r.fromMemory(i, b)
		}
		if n < len(b) {
			runs = r.appendRuns(runs, i+n/blockBytes, b[n:])
		}
		return true
	})
	if len(runs) == 0 {
		s.finishRead(r, false, out)
		return
	}
	r.readRuns(runs, direct)
}

func (r *read) submit(ops []*disk.Op) {
	r.left.Store(int32(len(ops)))
	for _, op := range ops {
		r.c.s.disk.Submit(op)
	}
}

// readInto completes a read in the caller's buffer if its data is in memory and intact.
func (s *Store) readInto(r *read, out *outbox) bool {
	ok := eachRun(r.ents, r.buf, func(i int, b []byte) bool { return r.fromMemory(i, b) == len(b) }) && r.firstWrong() < 0
	if ok {
		s.answerRead(r, -1, out)
	}
	return ok
}

// gotRun completes one of a read's disk operations. The replies of a burst, which may be nil, are delivered together.
func (r *read) gotRun(b *disk.Burst, err error) {
	if err != nil {
		failure := err // only a failure is allocated
		r.failed.Store(&failure)
	}
	if r.left.Add(-1) > 0 {
		return
	}
	if b == nil {
		b = new(disk.Burst)
		defer b.End()
	}
	if b.Rest == nil {
		b.Rest = &burstReplies{r.c.s, outboxes.Get().(*outbox)}
	}
	r.c.s.finishRead(r, true, b.Rest.(*burstReplies).out)
}

// burstReplies collects the replies to the reads that a burst has completed.
type burstReplies struct {
	s   *Store
	out *outbox
}

// Finish delivers them.
func (b *burstReplies) Finish() {
	b.out.deliver(b.s)
	b.out.recycle()
}

// finishRead verifies the data, and replies or reads it again.
func (s *Store) finishRead(r *read, fromDisk bool, out *outbox) {
	wrong := -1
	if r.failed.Load() == nil {
		wrong = r.firstWrong()
	}
	if wrong >= 0 && r.attempt != repeated {
		s.badSums.Add(1)
		r.repeat()
		return
	}
	if fromDisk && wrong < 0 && r.failed.Load() == nil {
		r.offerToCache()
	}
	s.answerRead(r, wrong, out)
}

// firstWrong returns the index of the first block that does not match its checksum, or -1. It decodes the blocks up to it.
func (r *read) firstWrong() int {
	for i := range r.ents {
		e, data := &r.ents[i], r.buf[i*blockBytes:(i+1)*blockBytes]
		if r.more != nil && r.more.stored != nil && r.more.stored[i] {
			if !r.compressedIntact(i, data) {
				return i
			}
		} else if e.kind == kindData && wire.SealedSum(r.vol, r.chunk, r.layerOf(i), r.block+ids.Block(i), e.version, data, r.tag(i)) != e.sum {
			return i
		}
	}
	return -1
}

// answerRead replies, given the result of firstWrong, and recycles r. An unreadable block has the status of a corrupt
// one, because both are repaired from another replica.
func (s *Store) answerRead(r *read, wrong int, out *outbox) {
	rep := wire.NewReply(wire.Read, r.id)
	rep.Data, rep.Pooled = r.buf, !r.into
	if e := r.failed.Load(); e != nil {
		rep = r.corrupt(0, (*e).Error())
		if rep.Flags = wire.FlagUnreadable; len(r.ents) == 1 { // a gateway repeats a longer read in halves
			s.foundBad(r, 0)
		}
	} else if wrong >= 0 {
		rep = r.corrupt(wrong, "its checksum is wrong")
		s.foundBad(r, wrong)
	}
	for i := range r.ents {
		if e := &r.ents[i]; e.kind == kindData {
			s.segOf(e.loc).pins.Add(-1)
		} else {
			clear(r.buf[i*blockBytes : (i+1)*blockBytes])
		}
	}
	if rep.Status == status.OK && r.flags&wire.FlagEntries != 0 {
		if r.withEntries(rep); r.flags&wire.FlagCompressed != 0 {
			closeGaps(rep)
		}
	} else if r.flags&wire.FlagFrozen != 0 {
		rep.Incarnation, rep.Count64 = s.incarnation, r.generation
	}
	out.reply(r.c, rep)
	*r = read{run: r.run}
	spareReads.Put(r)
}

// foundBad adds a block to those that are known to be bad.
func (s *Store) foundBad(r *read, i int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bad.add(badKey{r.vol, r.chunk, r.layerOf(i), r.block + ids.Block(i)}, r.ents[i])
}

// withEntries adds each block's index entry to rep.
func (r *read) withEntries(rep *wire.Reply) *wire.Reply {
	rep.Entries = make([]wire.Entry, len(r.ents))
	for i, e := range r.ents {
		rep.Entries[i] = wire.Entry{Chunk: r.chunk, Layer: r.layerOf(i), Block: r.block + ids.Block(i), Version: e.version, Sum: e.sum, Kind: wire.EntryKind(e.kind), Tag: r.tag(i)}
		if r.flags&wire.FlagCompressed != 0 {
			rep.Entries[i].Size = r.place(i).units()
		}
	}
	if r.flags&wire.FlagFrozen != 0 {
		rep.Incarnation, rep.Count64 = r.c.s.incarnation, r.generation
	}
	return rep
}

func (r *read) corrupt(i int, why string) *wire.Reply {
	err := status.Errorf(status.Corrupt, "block %d of chunk %d cannot be read: %s", r.block+ids.Block(i), r.chunk, why)
	return &wire.Reply{Kind: wire.Read, ID: r.id, Status: status.Corrupt, Block: r.block + ids.Block(i), Detail: err.Error()}
}
