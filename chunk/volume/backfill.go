package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// backfill builds a new replica of one chunk on another store. That store is already an in-sync
// member of the volume, but only for the chunks that it holds so far.
//
//	wait → copy versions below from, while new writes also go to the target →
//	the replica that it replaces has no last copy of a block (replica_drop.go) →
//	required → all writes answered → layers announced → flush →
//	metadata commits the new replica in place of the old one
//
// A backfill is a join of a single chunk. It follows the same rules, also for an unknown outcome:
// once the commit has been requested, the new replica stays required until metadata reports the
// chunk's current state. Progress is not persisted. A restarted backfill compares digests and sends
// only what is missing.
type backfill struct {
	c        *chunk
	pos      int
	r        *replica // the target
	replaces *replica // removed when the new replica counts; nil: the chunk gains a replica
	phase    backfillPhase
	from     ids.Version // from the copy phase on, the target is sent every write ≥ from
	source   *replica    // set during the copy phase
	mark     uint64      // version counter when the target became required
	required bool        // writes, and their flushes, wait for the target
	asked    bool        // the commit was requested and may have happened
	unclear  bool        // the target went out of sync after the commit was requested; metadata will report whether it counts
	hinted   bool        // requested by a placement hint
	over     bool        // committed or abandoned
	tries    int         // failed attempts
	after    time.Duration

	keeps        bool // replaces may have the last copy of a block, so the commit leaves it as a surplus replica
	loses        bool // the commit gives up that copy, because its loss was accepted
	cancelling   bool // its cancellation was requested and may have happened
	readFailures int  // attempts that ended because a block was unreadable
}

type backfillPhase uint8

const (
	backfillWait backfillPhase = iota
	backfillCopy
	backfillSettle
	backfillFlush
	backfillAsk
)

const (
	backfillsAtOnce = 8 // per volume
	backfillsPerEnd = 2 // per store, as target or source
)

// takes reports whether a write with version v is sent to the target.
func (f *backfill) takes(v ids.Version) bool { return f.phase >= backfillCopy && v >= f.from }

// stalled reports whether the backfill waits for a block that has been unreadable for a long time.
func (f *backfill) stalled() bool {
	return f.readFailures >= rereads && !(f.replaces != nil && f.replaces.lossAccepted)
}

// required reports whether a position must accept a new write.
func (c *chunk) required(pos int) bool {
	if f := c.backfills[pos]; f != nil {
		return f.required
	}
	return c.replicas[pos].required()
}

// heldBy reports whether r holds a committed replica of the chunk, which counts while r is in sync.
func (c *layout) heldBy(r *replica) bool {
	for pos, o := range c.replicas {
		if o == r && c.backfills[pos] == nil {
			return true
		}
	}
	return false
}

// retainedBy reports whether r holds a committed replica of the chunk whose removal has not been
// requested. Once metadata commits a removal, the store drops the replica, possibly before this
// engine learns of it, and a late write may then recreate a part of it. A block missing from such a
// replica must not be mistaken for a hole.
func (c *chunk) retainedBy(r *replica) bool {
	return c.heldBy(r) && c.giving != int32(r.index+1) && !slices.ContainsFunc(c.backfills, func(f *backfill) bool { return f != nil && f.asked && f.replaces == r })
}

// expects reports whether r holds or is building a replica of the chunk that cannot be an orphan yet.
func (c *chunk) expects(r *replica) bool {
	return c.retainedBy(r) || slices.ContainsFunc(c.backfills, func(f *backfill) bool { return f != nil && f.r == r && !f.cancelling })
}

// count returns the number of committed replicas.
func (c *layout) count() int {
	n := 0
	for pos, r := range c.replicas {
		if r.index >= 0 && c.backfills[pos] == nil {
			n++
		}
	}
	return n
}

// backfilling reports whether any replica is being built.
func (c *layout) backfilling() bool {
	return slices.ContainsFunc(c.backfills, func(f *backfill) bool { return f != nil })
}

// stepBackfills advances every backfill as far as possible.
func (e *Engine) stepBackfills() {
	if len(e.relocations.backfills) == 0 || e.state != Serving {
		return
	}
	active, retrying := 0, false // stalled ones take turns, so that they leave a slot on each store
	for _, f := range e.relocations.backfills {
		if f.phase == backfillCopy {
			active, retrying = active+1, retrying || f.stalled()
		}
	}
	for _, f := range slices.Clone(e.relocations.backfills) {
		switch f.phase {
		case backfillWait:
			if active < backfillsAtOnce && !(retrying && f.stalled()) && e.beginBackfill(f) {
				active, retrying = active+1, retrying || f.stalled()
			}
		case backfillSettle:
			if e.answeredUpTo(f.r, f.c, f.mark) {
				e.flushBackfill(f)
			}
		}
	}
}

// beginBackfill starts the copy phase if the target and a source have capacity for it.
func (e *Engine) beginBackfill(f *backfill) bool {
	if f.over || e.reclaim != nil || !f.r.readable() || e.now < f.after || f.r.backfilling >= backfillsPerEnd || f.c.id == 0 {
		return false
	}
	from := ids.MakeVersion(e.epoch, e.counter+1)
	sources := e.copySources(f.c, from)
	slices.SortStableFunc(sources, func(a, b *replica) int { return a.backfilling - b.backfilling })
	sources = e.slowSourcesLast(sources)
	if len(sources) == 0 || sources[0].backfilling >= backfillsPerEnd {
		return false
	}
	f.phase, f.from, f.source, f.mark = backfillCopy, from, sources[0], 0
	f.r.backfilling++
	f.source.backfilling++
	try := f.tries
	live := func() bool { return !f.over && f.phase == backfillCopy && f.tries == try }
	k := &catchUp{r: f.r, from: from, live: live, copied: func(uint64) {}, readFailures: &f.readFailures,
		waits: func(s *replica) bool { return f.readFailures < rereads || s == f.replaces && !s.lossAccepted },
		fail:  func(why string) { e.failBackfill(f, why) }}
	k.done = func() { e.backfillCopied(f, *k) }
	e.compareChunk(k, f.c, sources)
	return true
}

// backfillCopied ends the copy phase, once the replica that is to be removed is known to be redundant.
// If it does not serve and may not be redundant, the new replica is added beside it.
func (e *Engine) backfillCopied(f *backfill, k catchUp) {
	f.keeps, f.loses, k.copying = false, false, nil
	k.done = func() { e.requireBackfill(f) }
	check := &dropCheck{catchUp: k, c: f.c, leaving: f.replaces, justSent: true, loses: &f.loses, needed: func() { f.keeps = true; k.done() }}
	serves := func(r *replica) bool { return r.readable() && f.c.heldBy(r) }
	switch {
	case f.replaces == nil || !f.c.heldBy(f.replaces):
		k.done()
	case !f.replaces.readable() && slices.ContainsFunc(f.c.replicas, serves): // the copy has read the replicas that stay
		e.checkDrop(check)
	default: // the new replica may get the only good copy of a block, so it is read back
		check.justSent = false
		e.flushHeir(&k, func() { e.checkDrop(check) })
	}
}

// endCopy releases the backfill slots that the copy phase held on the target and the source.
func (f *backfill) endCopy() {
	if f.phase == backfillCopy {
		f.r.backfilling--
		f.source.backfilling--
		f.source = nil
	}
}

// requireBackfill makes the target required from now on, also for writes in flight.
func (e *Engine) requireBackfill(f *backfill) {
	f.endCopy()
	f.required, f.phase, f.mark = true, backfillSettle, e.counter
	for _, j := range e.inFlight.all() {
		if j.c != f.c {
			continue
		}
		j.need |= 1 << f.pos
		if j.version < f.from {
			j.have |= 1 << f.pos // the copy phase transferred it
		}
		e.sendJob(j, f.pos)
	}
}

// flushBackfill makes the new replica durable. The writes since it became required are flushed
// there as on any replica.
func (e *Engine) flushBackfill(f *backfill) {
	f.phase = backfillFlush
	try := f.tries
	e.announceLayers(f.r, func(rep *wire.Reply) {
		switch {
		case f.over || f.phase != backfillFlush || f.tries != try:
		case rep.Status != status.OK:
			e.failBackfill(f, rep.Err().Error())
		default:
			e.flushTold(f, try)
		}
	})
}

func (e *Engine) flushTold(f *backfill, try int) {
	e.call(f.r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, func(rep *wire.Reply) {
		switch {
		case f.over || f.phase != backfillFlush || f.tries != try:
		case rep.Status == status.OK:
			f.phase = backfillAsk // startRelocations requests the commit
		case rep.Status == status.Unavailable:
			e.failBackfill(f, rep.Detail)
		default:
			f.r.doubt = rep.Status != status.Shutdown
			e.failBackfill(f, rep.Detail)
			e.replicaFailed(f.r, rep)
		}
	})
}

// failBackfill schedules a backfill to restart after a delay. A backfill whose commit was requested
// is left alone, because it may already count.
func (e *Engine) failBackfill(f *backfill, why string) {
	if f.over || f.asked || f.phase == backfillWait {
		return
	}
	f.endCopy()
	f.phase, f.required = backfillWait, false
	f.after = e.now + max(min(joinBackoff<<min(f.tries, 8), joinBackoffMax), rereadPause(f.readFailures-1))
	f.tries++
	e.relocations.why = why
	if m := &e.relocations; f.stalled() { // its next turn is the last
		m.backfills = append(slices.DeleteFunc(m.backfills, func(o *backfill) bool { return o == f }), f)
	}
	e.releasePos(f.c, f.pos)
}

// failBackfills fails the backfills from or to a replica whose connection was lost.
func (e *Engine) failBackfills(r *replica, why string) {
	for _, f := range slices.Clone(e.relocations.backfills) {
		if f.r == r || f.source == r {
			e.failBackfill(f, why)
		}
	}
}

// resetBackfills handles the committed exclusion of r. New replicas on r whose commit was requested
// do not count now, whatever the outcome of that request. The state of their chunks is fetched
// again.
func (e *Engine) resetBackfills(r *replica) {
	for _, f := range slices.Clone(e.relocations.backfills) {
		if f.r == r {
			if f.asked {
				f.unclear = true
				e.relocations.unclear = append(e.relocations.unclear, f.c.index)
			}
			f.asked = false
			e.failBackfill(f, "the target store is out of sync")
		}
	}
}

// releasePos completes the jobs that were waiting only for position pos of c.
func (e *Engine) releasePos(c *chunk, pos int) {
	for _, j := range e.inFlight.all() {
		if j.c == c {
			j.need &^= 1 << pos
			e.check(j)
		}
	}
}

// adoptChunk applies a chunk record from metadata: either a new chunk, or one whose replicas this
// engine's own command has changed.
func (e *Engine) adoptChunk(c *pb.Chunk) error {
	hold, err := e.replicasOf(c, c.Stores)
	if err != nil {
		return err
	}
	if len(hold) > maxReplicas {
		return status.Errorf(status.Unsupported, "chunk %d has %d replicas; the maximum is %d", c.Id, len(hold), maxReplicas)
	}
	ck := e.chunks.at(ids.ChunkIndex(c.Index))
	if ck == nil {
		ck = e.chunks.add(ids.ChunkIndex(c.Index))
	}
	if ck.id == 0 {
		e.chunks.name(ck, ids.ChunkID(c.Id))
		ck.setLayout(e.layoutOf(hold))
		return e.adoptBackfills(ck, c)
	}
	ck.id, ck.giving = ids.ChunkID(c.Id), 0
	for pos, r := range ck.replicas {
		switch f := ck.backfills[pos]; {
		case r == e.vacant:
		case slices.Contains(hold, r):
			if f != nil && !e.promoteBackfill(f) {
				return nil
			}
		case f != nil && slices.ContainsFunc(c.Filling, func(p *pb.Filling) bool { return string(p.Store) == string(r.store[:]) }):
		default:
			e.vacate(ck, pos)
		}
	}
	for _, r := range hold {
		if !slices.Contains(ck.replicas, r) {
			e.end(fmt.Sprintf("metadata lists a replica of chunk %d on host %s that this writer did not create", c.Index, r.host))
			return nil
		}
	}
	for _, f := range ck.backfills {
		if f != nil {
			f.unclear, f.cancelling = false, false
		}
	}
	return e.adoptBackfills(ck, c)
}

// unclear reports whether r may hold an unfinished replica that metadata has committed. r must not
// join until that is known.
func (e *Engine) unclear(r *replica) bool {
	return slices.ContainsFunc(e.relocations.backfills, func(f *backfill) bool { return f.r == r && f.unclear })
}

func (e *Engine) replicasOf(c *pb.Chunk, stores [][]byte) ([]*replica, error) {
	var out []*replica
	for _, b := range stores {
		id, err := ids.StoreIDFromBytes(b)
		if err != nil {
			return nil, status.Errorf(status.Internal, "chunk %d: %w", c.Id, err)
		}
		r := e.byStore[id]
		if r == nil || r.gone {
			return nil, status.Errorf(status.Internal, "chunk %d refers to store %s, which is not a member of the volume", c.Id, id.Short())
		}
		out = append(out, r)
	}
	return out, nil
}

// adoptBackfills registers planned replicas that the engine does not know yet.
func (e *Engine) adoptBackfills(ck *chunk, c *pb.Chunk) error {
	for _, p := range c.Filling {
		to, err := e.replicasOf(c, [][]byte{p.Store})
		if err != nil {
			return err
		}
		var replaces []*replica
		if len(p.Replaces) > 0 {
			if replaces, err = e.replicasOf(c, [][]byte{p.Replaces}); err != nil {
				replaces = nil // the replaced store is no longer a member
			}
		}
		if slices.Contains(ck.replicas, to[0]) {
			continue
		}
		pos := e.placeIn(ck, to[0])
		if pos < 0 {
			e.relocations.unclear = append(e.relocations.unclear, ck.index)
			continue
		}
		f := &backfill{c: ck, pos: pos, r: to[0], hinted: p.Wish}
		if len(replaces) > 0 {
			f.replaces = replaces[0]
		}
		ck.backfills[pos] = f
		e.relocations.backfills = append(e.relocations.backfills, f)
	}
	return nil
}

// placeIn assigns r a position in the chunk. It returns -1 if all positions are taken and jobs in
// flight prevent the reuse of a vacated one.
func (e *Engine) placeIn(c *chunk, r *replica) int {
	e.unshare(c)
	if !c.writing() {
		if pos := slices.Index(c.replicas, e.vacant); pos >= 0 {
			c.replicas[pos] = r
			return pos
		}
	}
	if len(c.replicas) >= maxReplicas {
		return -1
	}
	c.replicas, c.backfills = append(c.replicas, r), append(c.backfills, nil)
	return len(c.replicas) - 1
}

// promoteBackfill turns a backfill into an ordinary replica. If its commit was never requested, the
// engine ends and the result is false.
func (e *Engine) promoteBackfill(f *backfill) bool {
	if !f.asked && !(f.unclear && !f.r.inSync) {
		e.end("metadata lists a replica that this writer has not finished building")
		return false
	}
	f.over = true
	f.c.backfills[f.pos] = nil
	e.relocations.backfills = slices.DeleteFunc(e.relocations.backfills, func(o *backfill) bool { return o == f })
	e.stats.Moved++
	return true
}

// vacate empties a position whose replica has been removed or abandoned.
func (e *Engine) vacate(c *chunk, pos int) {
	if f := c.backfills[pos]; f != nil {
		f.endCopy()
		f.over, f.phase = true, backfillWait
		e.relocations.backfills = slices.DeleteFunc(e.relocations.backfills, func(o *backfill) bool { return o == f })
	}
	e.unshare(c)
	c.replicas[pos], c.backfills[pos] = e.vacant, nil
	e.releasePos(c, pos)
}
