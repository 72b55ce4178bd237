// This file keeps reads that have several sources from waiting for one sick disk: those of a clone in
// its origins, and those of joins and backfills. Excluding the store would not help. It stays a source
// of the origin, and a member whose reads hang rejoins at once.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// hedge is one attempt to read a view. For each half of cfg.Stall without data it is sent to another
// source. The first reply with data counts, or else the last one.
type hedge struct {
	view    *view
	index   ids.ChunkIndex
	origin  *origin
	chunk   *originChunk
	asked   []*replica    // each source at most once
	pending int           // ≤ len(asked)
	at      time.Duration // when it was last sent; once over, when the request that counts was
	looked  time.Duration // when it last asked metadata for new sources
	over    bool
}

// sendHedge sends h to the best source that it has not asked, and that has not failed for its view. If
// there is none, hope reports whether one may return.
func (e *Engine) sendHedge(h *hedge) (sent, hope bool) {
	v, o := h.view, h.origin
	var best *source
	for _, s := range h.chunk.sources {
		switch {
		case v.bad[s.r.store] || slices.Contains(h.asked, s.r):
		case !s.r.up || e.now < s.r.absentUntil:
			hope = true
		case best == nil || e.readsBetter(s.r, best.r):
			best = s
		}
	}
	if best == nil {
		return false, hope
	}
	r, gen, at := best.r, best.r.gen, e.now
	h.asked, h.pending, h.at = append(h.asked, r), h.pending+1, at
	q := &wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagFrozen | wire.FlagSparse, Volume: o.volume, Chunk: h.chunk.id, Layer: o.head, Chain: o.chain, Block: v.first, Count: v.count}
	if v.rd.states() {
		q.Flags |= wire.FlagNoData
	}
	e.send(r, q, slot{hedge: h, on: func(rep *wire.Reply) {
		e.noteReadLatency(r, q, e.now-at, rep)
		switch h.pending--; {
		case h.over || e.state == Ended:
		case rep.Status == status.OK || h.pending == 0:
			h.over, h.at = true, at
			e.viewReply(h.index, o, best, gen, v, q, rep)
		case !r.up: // it may be asked again over its next connection
			h.asked = slices.DeleteFunc(h.asked, func(o *replica) bool { return o == r })
		}
		if rep.Pooled {
			buffers.Put(rep.Data)
		}
	}})
	return true, true
}

// watchViews sends the views that r is slow to answer to other sources, and avoids r while it owes a
// reply that one of them has given. It reports whether all that were asked are slow, which excuses r.
func (e *Engine) watchViews(r *replica) (excused bool) {
	grace := e.cfg.Stall / 2
	for i := range r.slots {
		switch h := r.slots[i].hedge; {
		case h == nil:
		case h.over && r.slots[i].at < h.at:
			r.readLag.avoid(e.now, e.now-r.slots[i].at, lagRest)
		case h.over: // it was asked later, so it may be no slower
			excused = excused || e.now-r.slots[i].at < reportWaitAfter
		case e.now-r.slots[i].at >= grace:
			if excused = true; e.now-h.at >= grace {
				e.renewSources(h)
				e.sendHedge(h)
			}
		}
	}
	return excused
}

// renewSources looks for other sources once h has waited long for all that it knows. The parent's
// replicas may have moved or been rebuilt, and a hung disk sends no error that would prompt a query.
func (e *Engine) renewSources(h *hedge) {
	if e.now-max(h.at, h.looked) >= reportWaitAfter {
		h.looked = e.now
		e.requestRefresh()
	}
	if o := e.originOf(h.origin.volume); h.looked > 0 && o != nil && o.chunks[h.index] != nil && o.chunks[h.index].id == h.chunk.id {
		h.origin, h.chunk = o, o.chunks[h.index]
	}
}

// lateCopy is lateness for the reads of joins and backfills that another source could answer. No client
// waits for them, so they get reportWaitAfter.
func (e *Engine) lateCopy(r *replica) (late time.Duration) {
	for i := range r.slots {
		s := &r.slots[i]
		if s.copying == nil || e.now-s.at < e.cfg.Stall {
			continue
		}
		r.slowSourceUntil = e.now + lagRest
		if e.anyFastSource(s.copying, s.copying.replicas) {
			late = max(late, e.now-s.at-max(reportWaitAfter, e.patience(r)))
		}
	}
	return late
}

// slowSource reports whether r has been slow to answer the reads of copies or of clients.
func (e *Engine) slowSource(r *replica) bool {
	return e.now < max(r.slowSourceUntil, r.readLag.avoidUntil)
}

func (e *Engine) anyFastSource(c *chunk, among []*replica) bool {
	return slices.ContainsFunc(among, func(r *replica) bool { return r.readable() && c.heldBy(r) && !e.slowSource(r) })
}

// copySources is sources for the start of a copy. It returns none while only slow ones are ready: the
// local store is the first to accept a write, even if its reads hang.
func (e *Engine) copySources(c *chunk, from ids.Version) []*replica {
	sources := e.sources(c, from)
	if !e.anyFastSource(c, sources) && e.anyFastSource(c, c.replicas) {
		return nil
	}
	return sources
}

// slowSourcesLast returns the sources of a copy in the order in which to read them.
func (e *Engine) slowSourcesLast(sources []*replica) []*replica {
	var fast, slow []*replica
	for _, r := range sources {
		if e.slowSource(r) {
			slow = append(slow, r)
		} else {
			fast = append(fast, r)
		}
	}
	return append(fast, slow...)
}
