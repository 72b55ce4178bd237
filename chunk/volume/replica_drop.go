// This file has the check that precedes the removal of a replica of a chunk, whether it moves, is
// rebuilt or is one too many. Being in sync does not mean being readable: the replicas that stay may
// have poison or damage where the one that leaves has the last good copy of a block.

package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// dropCheck reads each block of the leaving replica from those that stay. A block that none of them
// can read is copied to the heir. If the leaving replica's disk fails that read, the check fails,
// unless an administrator has accepted the loss.
type dropCheck struct {
	catchUp  // r is the heir
	c        *chunk
	leaving  *replica
	justSent bool   // the heir's data was verified when it was written, so only what it lacks is read
	needed   func() // called instead of done if the leaving replica does not serve, and may have such a block
	loses    *bool  // set before done if the check passes only because the loss was accepted
}

// checkDrop runs a check. The caller must flush the heir afterwards.
func (e *Engine) checkDrop(k *dropCheck) {
	sources := e.sources(k.c, k.from)
	if k.leaving.readable() && !slices.Contains(sources, k.leaving) || k.c.heldBy(k.r) && !slices.Contains(sources, k.r) {
		k.fail(fmt.Sprintf("%s or %s is not ready for a comparison", k.leaving.name(), k.r.name()))
		return
	}
	sources = slices.DeleteFunc(sources, func(s *replica) bool { return s == k.leaving || s == k.r })
	sources = slices.Insert(sources, 0, k.r)
	if !k.leaving.readable() {
		e.checkStaying(k, sources, 0)
		return
	}
	sources = append(sources, k.leaving)
	q := wire.Request{Kind: wire.Digest, Chunk: k.c.id, Count: e.perChunk, Limit: k.from}
	e.pair(&k.catchUp, k.c, k.leaving, q, func(heir, leaving *wire.Reply) {
		if !k.justSent {
			heir = &wire.Reply{}
		}
		e.checkRanges(k, sources, e.differingRanges([]*wire.Reply{heir, leaving}))
	})
}

func (e *Engine) checkRanges(k *dropCheck, sources []*replica, ranges []int) {
	if len(ranges) == 0 && k.leaving.lossAccepted {
		e.checkStaying(k, sources[:len(sources)-1], 0)
		return
	}
	if len(ranges) == 0 {
		k.done()
		return
	}
	first := uint32(ranges[0]) * wire.DigestBlocks
	q := wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Chunk: k.c.id, Block: ids.Block(first), Count: min(wire.DigestBlocks, e.perChunk-first)}
	e.pair(&k.catchUp, k.c, k.leaving, q, func(heir, leaving *wire.Reply) {
		has := byPlace(heir.Entries)
		unsure := slices.DeleteFunc(leaving.Entries, func(en wire.Entry) bool {
			mine := has[place{en.Layer, en.Block}]
			switch {
			case en.Kind != wire.EntryData || en.Version >= k.from || mine.Version > en.Version:
				return true
			case mine.Version < en.Version: // a lost write, unless a merge has moved the block on only one of them
				return len(e.layers.merges) > 0
			}
			return k.justSent && mine.Kind == wire.EntryData
		})
		t := &transfer{from: sources, to: []*replica{k.r}, rescue: k.leaving, limit: k.from, direct: true, paced: true, placed: true, runs: runs(unsure),
			live: k.live, waits: func(s *replica) bool { return s == k.leaving && k.waits(s) }}
		t.ended = func(f *failure) {
			if f != nil {
				k.failed(f)
				return
			}
			e.checkRanges(k, sources, ranges[1:])
		}
		e.unlessCut(&k.catchUp, k.c, func() { e.runTransfer(t) })
	})
}

// checkStaying checks the chunk from block first on without the leaving replica, which may have any
// block that the heir lists.
func (e *Engine) checkStaying(k *dropCheck, staying []*replica, first uint32) {
	if first >= e.perChunk {
		k.done()
		return
	}
	q := &wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Chunk: k.c.id, Block: ids.Block(first), Count: min(wire.DigestBlocks, e.perChunk-first)}
	e.call(k.r, q, func(heir *wire.Reply) {
		if !k.live() {
			return
		}
		if err := heir.Err(); err != nil {
			k.fail(err.Error())
			return
		}
		var unsure []wire.Entry
		for _, en := range heir.Entries {
			if en.Version < k.from && (en.Kind == wire.EntryPoison || en.Kind == wire.EntryData && !k.justSent) {
				en.Kind = wire.EntryData // so that it is read
				unsure = append(unsure, en)
			}
		}
		t := &transfer{from: staying, limit: k.from, direct: true, paced: true, runs: runs(unsure), live: k.live, hope: func() bool { return true }}
		t.ended = func(f *failure) {
			switch {
			case f == nil:
				e.checkStaying(k, staying, first+wire.DigestBlocks)
			case f.rep.Status == status.Corrupt && k.leaving.lossAccepted:
				*k.loses = true
				k.done()
			case f.rep.Status == status.Corrupt:
				k.needed()
			default:
				k.failed(f)
			}
		}
		e.runTransfer(t)
	})
}

// flushHeir makes the heir's data durable, and calls then unless the check fails.
func (e *Engine) flushHeir(k *catchUp, then func()) {
	e.call(k.r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, func(rep *wire.Reply) {
		live := k.live()
		if rep.Status != status.OK {
			e.flushFailed(k.r, rep)
		}
		switch {
		case !live:
		case rep.Status != status.OK:
			k.fail(rep.Detail)
		default:
			then()
		}
	})
}

// surplus is the planned removal of a replica from a chunk that has too many.
type surplus struct {
	c       *chunk
	r       *replica
	heir    *replica // nil until the check begins
	checked bool
	loses   bool // see dropCheck
	tries   int
	after   time.Duration
}

// parkedSurplus holds the removals whose checks keep failing. They are retried in turn while no other
// removal is pending.
type parkedSurplus struct {
	queue  []*surplus
	chunks map[*chunk]bool
}

func (p *parkedSurplus) push(s *surplus) {
	if p.chunks == nil {
		p.chunks = map[*chunk]bool{}
	}
	p.queue, p.chunks[s.c] = append(p.queue, s), true
}

func (p *parkedSurplus) pop() *surplus {
	s := p.queue[0]
	p.queue = p.queue[1:]
	delete(p.chunks, s.c)
	return s
}

// mayDropSurplus reports whether r's replica of c may be removed now, and otherwise queues its check.
func (e *Engine) mayDropSurplus(c *chunk, r *replica) bool {
	m := &e.relocations
	i := slices.IndexFunc(m.surplus, func(s *surplus) bool { return s.c == c && s.r == r })
	if i < 0 && !m.parked.chunks[c] && len(m.surplus) < relocationsAtOnce {
		m.surplus = append(m.surplus, &surplus{c: c, r: r})
	}
	return i >= 0 && m.surplus[i].checked
}

// checkingSurplus reports whether a check is running. A merge would disturb it.
func (e *Engine) checkingSurplus() bool {
	return slices.ContainsFunc(e.relocations.surplus, func(s *surplus) bool { return s.heir != nil && !s.checked })
}

// stepSurplus forgets the removals that are done or outdated, and starts the next check.
func (e *Engine) stepSurplus() {
	m := &e.relocations
	if q := m.parked.queue; len(m.surplus) == 0 && len(q) > 0 && e.now >= q[0].after {
		m.surplus = append(m.surplus, m.parked.pop())
	}
	m.surplus = slices.DeleteFunc(m.surplus, func(s *surplus) bool {
		return s.c.count() <= e.copies || e.spare(s.c) != s.r || s.heir != nil && !s.heir.readable()
	})
	if e.state != Serving || e.reclaim != nil || e.checkingSurplus() {
		return
	}
	for _, s := range m.surplus {
		if !s.checked && e.now >= s.after && s.c.giving == 0 && e.checkSurplus(s) {
			return
		}
	}
}

// checkSurplus begins a check, unless the replicas have not accepted all earlier writes yet.
func (e *Engine) checkSurplus(s *surplus) bool {
	from := min(e.inFlight.lowest(), ids.MakeVersion(e.epoch, e.counter+1))
	sources := e.sources(s.c, from)
	i := slices.IndexFunc(sources, func(r *replica) bool { return r != s.r })
	if i < 0 || s.r.readable() && !slices.Contains(sources, s.r) {
		return false
	}
	s.heir, s.loses = sources[i], false
	try := s.tries
	k := &dropCheck{c: s.c, leaving: s.r, loses: &s.loses, r: s.heir, from: from}
	k.live = func() bool { return s.tries == try && slices.Contains(e.relocations.surplus, s) }
	k.waits = func(r *replica) bool { return s.tries < rereads || !r.lossAccepted }
	k.fail = func(why string) {
		m := &e.relocations
		s.heir, s.after, m.why = nil, e.now+rereadPause(s.tries), why
		if s.tries++; s.tries > rereads {
			m.surplus = slices.DeleteFunc(m.surplus, func(o *surplus) bool { return o == s })
			m.parked.push(s)
		}
	}
	k.needed = func() {
		s.tries = max(s.tries, rereads)
		k.fail(s.r.name() + " may have the last copy of a block, and does not serve")
	}
	k.done = func() {
		e.flushHeir(&k.catchUp, func() {
			s.checked = true
			e.stats.RepairSteps++
			e.stepSurplus()
		})
	}
	e.checkDrop(k)
	return true
}

// readBack checks that each block of a chunk can be read from the disk of a replica. A flatten does
// this before it gives up the origin's copy.
func (e *Engine) readBack(ev *List, c *chunk) {
	end := func(k status.Kind, why string) {
		e.out.Listed = append(e.out.Listed, Listed{List: ev, Status: k, Why: why})
	}
	from := min(e.inFlight.lowest(), ids.MakeVersion(e.epoch, e.counter+1))
	sources := e.sources(c, from)
	if len(sources) == 0 {
		end(status.Unavailable, "no in-sync replica is reachable")
		return
	}
	k := &dropCheck{c: c, leaving: &replica{}, r: sources[0], from: from}
	k.live = func() bool { return e.state != Ended }
	k.fail = func(why string) { end(status.Unavailable, why) }
	k.needed = func() { k.fail("no replica can read one of its blocks") }
	k.done = func() {
		if c.retainedBy(k.r) {
			end(status.OK, "")
		} else {
			k.fail("its replica has moved")
		}
	}
	e.checkStaying(k, sources, 0)
}
