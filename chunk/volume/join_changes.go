// This file limits a join to the chunks that have changed since the member was excluded.
//
// While a member is in sync, it has every write up to the durable version on its disk. If it comes back
// with that disk, it can differ only in chunks where it or its source has a higher version, unless
// something has changed blocks without a new version. Only the writer that excluded the member can rule
// that out, so any other compares all chunks.

package volume

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// memberHistory is what has happened to a member since the attach or its last join.
type memberHistory struct {
	leftAt   ids.Version // the volume's durable version at its exclusion; 0: this engine has not excluded it
	diverged bool        // it may have missed a merge, have a part of a join, or run on another copy of its disk
	repaired bool        // it was sent poison, or a repair that it may have lost

	uncompared map[ids.ChunkID]bool // the background comparison has passed these without it; ≤ its chunks
}

// noteExclusion records the state in which an in-sync member leaves. Metadata excludes a member without
// being asked only if it distrusts the store.
func (e *Engine) noteExclusion(r *replica) {
	h := &r.history
	h.leftAt = cmp.Or(h.leftAt, e.durable)
	h.diverged = h.diverged || !r.excluding || e.state == Attaching || e.reclaiming() ||
		slices.ContainsFunc(e.relocations.backfills, func(f *backfill) bool { return f.r == r && f.asked })
}

// noteMerge records that the absent members miss a merge.
func (e *Engine) noteMerge() {
	for _, r := range e.replicas {
		r.history.diverged = r.history.diverged || r.absent()
	}
}

// noteCompared leaves a chunk to the joins of the members that its comparison has left out.
func (cp *comparing) noteCompared() {
	for _, r := range cp.c.replicas {
		if h := &r.history; cp.c.heldBy(r) && r.index >= 0 && !r.readable() {
			if h.uncompared == nil {
				h.uncompared = map[ids.ChunkID]bool{}
			}
			h.uncompared[cp.c.id] = true
		}
	}
}

// noteInstall records that a transfer changes a chunk on r.
func (e *Engine) noteInstall(r *replica, c *chunk, es []wire.Entry) {
	r.history.repaired = r.history.repaired || e.state != Attaching && r.inSync && c.heldBy(r) ||
		slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Kind == wire.EntryPoison })
}

// logContinues reports whether a seal reply proves that the store's log reaches its mark, if it has one.
// checkMark is weaker: it accepts a store that has restarted too often to tell.
func (r *replica) logContinues(sealed *wire.Reply) bool {
	switch runs := sealed.Runs(); {
	case sealed.Incarnation != r.incarnation || runs.Current == 0:
		return false
	case r.mark.run == runs.Current:
		return sealed.Count64 >= r.mark.lsn
	default:
		return r.mark.run == 0 || r.mark.run == runs.Previous && runs.PreviousEnd >= r.mark.lsn
	}
}

// identicalUpTo returns a version up to which a joiner is known to have all writes, or 0.
func (e *Engine) identicalUpTo(r *replica, jn *join) ids.Version {
	h := r.history
	if h.diverged || h.repaired || r.damage.listed > 0 || jn.durable.Epoch() != e.epoch {
		return 0
	}
	return min(h.leftAt, jn.durable)
}

// selectJoinChunks removes the unchanged chunks from a join's queue. It leaves them all if a store fails
// to answer, if the joiner knows of damage, or if a replica moves meanwhile.
func (e *Engine) selectJoinChunks(r *replica, jn *join) {
	since, uncompared := e.identicalUpTo(r, jn), r.history.uncompared
	r.history = memberHistory{diverged: true} // until it is added
	if since == 0 {
		return
	}
	witnesses, asked := e.witnesses(jn)
	asked = append(asked, r)
	changed, moved, sure := map[ids.ChunkID]bool{}, e.stats.Moved, true
	answered := func(rep *wire.Reply) {
		sure = sure && rep.Status == status.OK && len(rep.Entries) == 0
		if jn.selecting--; jn.selecting > 0 || !sure || e.stats.Moved != moved {
			return
		}
		var queue []*chunk
		for i, c := range jn.queue {
			if w := witnesses[i]; changed[c.id] || uncompared[c.id] || w == nil || !w.readable() || !c.retainedBy(w) {
				queue = append(queue, c)
			}
		}
		jn.queue, jn.chunks = queue, len(queue)
	}
	jn.selecting = len(asked) + 1
	e.call(r, &wire.Request{Kind: wire.Damaged, Count: 1}, answered)
	for _, s := range asked {
		e.listChunks(s, wire.Request{Kind: wire.Chunks, Version: since}, changed, answered)
	}
}

// witnesses returns, for each chunk in a join's queue, a source that can list its changes, or nil. A source
// has accepted every write that the joiner is not sent.
func (e *Engine) witnesses(jn *join) (byChunk, distinct []*replica) {
	byChunk = make([]*replica, len(jn.queue))
	for i, c := range jn.queue {
		if sources := e.slowSourcesLast(e.sources(c, jn.from)); len(sources) > 0 {
			if byChunk[i] = sources[0]; !slices.Contains(distinct, sources[0]) {
				distinct = append(distinct, sources[0])
			}
		}
	}
	return byChunk, distinct
}
