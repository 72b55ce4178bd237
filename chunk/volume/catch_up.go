package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// catchUp copies to one replica, chunk by chunk, the state that other replicas have below a
// version. Joins and backfills share it. It records no progress: digests show what the target
// already has, so after an interruption only the rest is copied.
type catchUp struct {
	r            *replica
	placed       bool        // a full store accepts some of the data beyond its capacity
	from         ids.Version // below this version the source's state wins, even if it is older or a hole
	live         func() bool // reports whether the catch-up is still wanted
	fail         func(why string)
	copied       func(bytes uint64)
	done         func()                     // called when a chunk is identical
	waits        func(source *replica) bool // see transfer
	readFailures *int                       // counts the failures that failed disk reads have caused; may be nil
	copying      *chunk                     // set while any source of this chunk would do (see lateCopy)

	// Only a join has these (late_replica.go).
	examines bool                                          // it only compares
	lost     func(target, source []wire.Entry) ids.Version // returns a flushed write that the source lacks, or 0
	diverged func(ids.Version)                             // ends the catch-up, because all sources lack one
}

// failed ends the catch-up after a transfer has failed.
func (k *catchUp) failed(f *failure) {
	if unreadable(f.rep) && k.readFailures != nil {
		*k.readFailures++
	}
	k.fail(f.r.name() + ": " + f.rep.Err().Error())
}

// pair sends the same request to the target and to source s, and calls then with both replies. The
// catch-up fails if either request fails, or if the source's replica may have moved away meanwhile:
// a dropped replica can be partly recreated by late writes. The ranges in the replies are aligned.
func (e *Engine) pair(k *catchUp, c *chunk, s *replica, q wire.Request, then func(mine, theirs *wire.Reply)) {
	var a, b *wire.Reply
	got := func() {
		if !k.live() || a == nil || b == nil {
			return
		}
		for _, rep := range []*wire.Reply{a, b} {
			if err := rep.Err(); err != nil {
				k.fail(err.Error())
				return
			}
		}
		if !c.retainedBy(s) {
			k.fail("the source replica may have moved to another store")
			return
		}
		a.Entries, b.Entries = alignRanges(a.Entries, b.Entries)
		then(a, b)
	}
	qa, qb := q, q
	if c.expects(k.r) { // it may have dropped an earlier replica, at a position that its replies have shown
		qa.Flags, qa.Version = qa.Flags|wire.FlagBackfill, ids.Version(max(k.r.mark.lsn, k.r.lastDrop)+1)
	}
	e.call(k.r, &qa, func(rep *wire.Reply) { a = rep; got() })
	e.callFor(k.copying, s, &qb, func(rep *wire.Reply) { b = rep; got() })
}

// compareChunk compares digests per 4 MiB and copies the ranges that differ.
func (e *Engine) compareChunk(k *catchUp, c *chunk, sources []*replica) {
	k.copying = c
	q := wire.Request{Kind: wire.Digest, Chunk: c.id, Count: e.perChunk, Limit: k.from}
	e.pair(k, c, sources[0], q, func(mine, theirs *wire.Reply) {
		ranges := e.differingRanges([]*wire.Reply{mine, theirs})
		if len(ranges) > 2 {
			e.copyWhole(k, c, sources, ranges)
		} else {
			e.copyRanges(k, c, sources, ranges)
		}
	})
}

// copyWhole lists a chunk with one request if it has few entries, as after a trim. Otherwise it
// falls back to the ranges that differ.
func (e *Engine) copyWhole(k *catchUp, c *chunk, sources []*replica, ranges []int) {
	q := wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Chunk: c.id, Count: e.perChunk, Limit: runBlocks}
	e.pair(k, c, sources[0], q, func(mine, theirs *wire.Reply) {
		if (mine.Flags|theirs.Flags)&wire.FlagMore != 0 {
			e.copyRanges(k, c, sources, ranges)
		} else {
			e.copyDifference(k, c, sources, mine, theirs, nil)
		}
	})
}

// copyRanges lists and copies the ranges one at a time.
func (e *Engine) copyRanges(k *catchUp, c *chunk, sources []*replica, ranges []int) {
	if slices.ContainsFunc(sources, func(s *replica) bool { return !c.retainedBy(s) }) {
		k.fail("a source replica may have moved to another store during the copy")
		return
	}
	if len(ranges) == 0 {
		k.done()
		return
	}
	first := uint32(ranges[0]) * wire.DigestBlocks
	q := wire.Request{Kind: wire.List, Flags: wire.FlagRanges, Chunk: c.id, Block: ids.Block(first), Count: min(wire.DigestBlocks, e.perChunk-first)}
	e.pair(k, c, sources[0], q, func(mine, theirs *wire.Reply) {
		e.copyDifference(k, c, sources, mine, theirs, ranges[1:])
	})
}

// copyDifference gives the target the state that the source has listed, and continues with the remaining ranges.
func (e *Engine) copyDifference(k *catchUp, c *chunk, sources []*replica, mine, theirs *wire.Reply, remaining []int) {
	add, remove := splitRemovals(difference(k.from, mine.Entries, theirs.Entries), mine.Entries)
	e.unlessCut(k, c, func() {
		var lost ids.Version
		if k.lost != nil {
			lost = k.lost(mine.Entries, theirs.Entries)
		}
		switch {
		case lost > 0 && len(sources) > 1: // only this one may have dropped the write
			e.compareChunk(k, c, sources[1:])
		case lost > 0:
			k.diverged(lost)
		case k.examines:
			e.copyRanges(k, c, sources, remaining)
		default:
			e.copyEntries(k, c, sources, add, twins(add, mine.Entries), func() {
				e.copyEntries(k, c, sources, remove, nil, func() { e.copyRanges(k, c, sources, remaining) })
			})
		}
	})
}

// copyEntries transfers some entries of a chunk, and calls then unless the catch-up fails.
func (e *Engine) copyEntries(k *catchUp, c *chunk, sources []*replica, es []wire.Entry, twins map[place]wire.Entry, then func()) {
	retryPoison(es, func(en wire.Entry) bool { return twins[place{en.Layer, en.Block}].Version > 0 })
	t := &transfer{c: c, from: e.slowSourcesLast(sources), to: []*replica{k.r}, limit: k.from, paced: true, placed: k.placed, runs: runs(es),
		live: k.live, waits: k.waits,
		hope: func() bool {
			for pos, o := range c.replicas {
				if c.backfills[pos] == nil && o.inSync && !slices.Contains(sources, o) {
					return true
				}
			}
			return false
		}}
	t.fallback = func(en wire.Entry) bool {
		twin, ok := twins[place{en.Layer, en.Block}]
		if ok {
			e.installTwin(t, en, twin)
		}
		return ok
	}
	t.ended = func(f *failure) {
		k.copied(t.bytes)
		if f != nil {
			k.failed(f)
			return
		}
		then()
	}
	e.runTransfer(t)
}

// splitRemovals separates the changes that replace one of the target's entries with a hole or an
// older version. They come last. A block that a merge has moved on only one of the replicas thus
// reaches its other layer before it leaves the first, and the target's snapshots stay readable.
func splitRemovals(changes, target []wire.Entry) (add, remove []wire.Entry) {
	has := byPlace(target)
	for _, en := range changes {
		if en.Version < has[place{en.Layer, en.Block}].Version {
			remove = append(remove, en)
		} else {
			add = append(add, en)
		}
	}
	return add, remove
}

// difference returns the survivor's entries below from that the joiner lacks: first those without
// data, then those whose data must be read. Each group is sorted by layer and block.
func difference(from ids.Version, joiner, survivor []wire.Entry) []wire.Entry {
	mine := byPlace(joiner)
	var data, direct []wire.Entry
	for _, en := range survivor {
		m, ok := mine[place{en.Layer, en.Block}]
		delete(mine, place{en.Layer, en.Block})
		switch {
		case en.Version >= from || (ok && m.Version >= from):
		case ok && m.Version == en.Version && m.Kind == en.Kind && m.Sum == en.Sum:
		case ok && m.Version == en.Version && en.Kind == wire.EntryPoison: // the joiner has the last good copy
		case en.Kind == wire.EntryData:
			data = append(data, en)
		default:
			direct = append(direct, en)
		}
	}
	for _, m := range mine { // the survivor has a hole
		if m.Version < from {
			direct = append(direct, wire.Entry{Chunk: m.Chunk, Layer: m.Layer, Block: m.Block, More: m.More, Kind: wire.EntryHole})
		}
	}
	slices.SortFunc(data, comparePlaces)
	slices.SortFunc(direct, comparePlaces)
	return append(direct, data...)
}
