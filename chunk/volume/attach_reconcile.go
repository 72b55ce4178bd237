// This file makes the members of an attach identical above the durable version, in bounded memory.

package volume

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// reconciliation merges the members' sorted listings, one page of each at a time, and plans a copy of
// the blocks that differ. If the plan gets full, it is carried out, and the listings resume where it
// ended. The first pass always lists to the end, because the rules of attach_sick.go must know about
// all flushed writes before a copy can fail.
type reconciliation struct {
	members []*replica
	durable ids.Version
	fresh   []*replica // members without a durable version, if others have one

	cursors []*cursor
	whole   bool // the cursors list the chunks of fresh members, which come before all others

	plan    []*plannedCopy
	planned int           // entries added since the plan was last empty
	resume  *listPosition // the first difference that is not in the plan; nil: none

	surveyed  bool               // the first pass has ended
	flushedOn map[layoutKey]bool // each set of members that has a flushed write which another member lacks
}

const (
	listedEntries  = 1 << 17 // in the pages of all members together, unless those would be shorter than shortPage
	shortPage      = 1024
	plannedEntries = 1 << 16
	// attachTransfers is the maximum number of concurrent transfers during an attach.
	attachTransfers = 2
)

type blockKey struct {
	chunk ids.ChunkID
	layer ids.LayerID
	block ids.Block
}

type listPosition struct {
	whole bool
	blockKey
}

// cursor is the listing of one member.
type cursor struct {
	r       *replica
	entries []wire.Entry // not compared yet
	next    blockKey     // start of the next page
	done    bool         // there is no next page
}

// starved reports whether nothing can be compared before the next page arrives.
func (u *cursor) starved() bool { return len(u.entries) == 0 && !u.done }

// plannedCopy has the blocks of a chunk that the same members have and lack.
type plannedCopy struct {
	chunk      ids.ChunkID
	have, lack uint16 // by position
	entries    []wire.Entry
	final      bool // it replaces a write that was withdrawn, and is not withdrawn in turn
}

// beginReconcile lists, on every member, the blocks above the lowest durable version that any
// member has logged. The highest durable version would suffice if every member still had all it
// ever flushed. But a store may have been restored from a recent image unnoticed, and its durable
// version then shows from where on it may lack writes. A new member has no durable version, nor has
// one restored to a state before its first flush; the chunks of such members are listed in full.
func (e *Engine) beginReconcile(members []*replica) {
	a := e.attach
	a.try, a.pending, a.sick = a.try+1, 0, nil
	a.reconciliation = reconciliation{members: members, flushedOn: map[layoutKey]bool{}}
	for _, r := range members {
		if a.durable == 0 || r.durable > 0 && r.durable < a.durable {
			a.durable = r.durable
		}
	}
	if a.durable > 0 {
		a.fresh = slices.DeleteFunc(slices.Clone(members), func(r *replica) bool { return r.durable > 0 })
	}
	e.listFrom(listPosition{whole: len(a.fresh) > 0})
}

// listFrom starts every member's listing at a position.
func (e *Engine) listFrom(at listPosition) {
	a := e.attach
	a.phase, a.whole, a.cursors = attachList, at.whole, nil
	for _, r := range a.members {
		u := &cursor{r: r}
		if at != (listPosition{}) {
			e.seek(u, at.blockKey)
		}
		a.cursors = append(a.cursors, u)
	}
	e.compareListings()
}

// lists reports whether a chunk belongs to r's current listing. An unfinished replica does not, nor does one
// that has moved away.
func (a *reconciliation) lists(r *replica, c *chunk) bool {
	return c != nil && c.heldBy(r) && slices.ContainsFunc(a.fresh, c.heldBy) == a.whole
}

// seek makes a cursor's next page start at k, or at the first chunk of its listing after that.
func (e *Engine) seek(u *cursor, k blockKey) {
	switch c := e.chunks.firstByID(k.chunk, func(c *chunk) bool { return e.attach.lists(u.r, c) }); {
	case c == nil:
		u.done = true
	case c.id == k.chunk:
		u.next = k
	default:
		u.next = blockKey{chunk: c.id}
	}
}

// listNewer requests a cursor's next page.
func (e *Engine) listNewer(u *cursor) {
	a, try := e.attach, e.attach.try
	q := &wire.Request{Kind: wire.Newer, Flags: wire.FlagRanges, Chunk: u.next.chunk, Layer: u.next.layer, Block: u.next.block, Count: shortPage}
	if !a.whole { // otherwise most of a long page might belong to other chunks
		q.Version, q.Count = a.durable, uint32(max(listedEntries/len(a.members), shortPage))
	}
	a.pending++
	e.call(u.r, q, func(rep *wire.Reply) {
		switch n := len(rep.Entries); {
		case e.attach != a || a.try != try || a.phase != attachList:
			return
		case rep.Status == status.NotFound && u.next.chunk != 0: // dropped after a shrink
			e.seek(u, blockKey{chunk: u.next.chunk + 1})
		case rep.Status != status.OK:
			e.attachFailed(u.r, rep)
			return
		case n > 0 && rep.Flags&wire.FlagMore != 0:
			last := rep.Entries[n-1]
			e.seek(u, blockKey{last.Chunk, last.Layer, last.End()})
		default:
			u.done = true
		}
		wanted := false
		for i, en := range rep.Entries {
			if i == 0 || en.Chunk != rep.Entries[i-1].Chunk {
				wanted = a.lists(u.r, e.chunks.withID(en.Chunk))
			}
			if wanted {
				u.entries = appendRange(u.entries, en)
			}
		}
		if a.pending--; a.pending == 0 {
			e.compareListings()
		}
	})
}

// compareListings compares as far as all members have listed, and then asks for more or begins to copy.
func (e *Engine) compareListings() {
	a := e.attach
	for !slices.ContainsFunc(a.cursors, (*cursor).starved) {
		switch id, among := a.nextChunk(); {
		case a.surveyed && a.resume != nil, among == nil && !a.whole:
			e.copyPlan()
			return
		case among == nil:
			e.listFrom(listPosition{})
			return
		default:
			e.compareListed(id, among)
		}
	}
	for _, u := range a.cursors {
		if u.starved() {
			e.listNewer(u)
		}
	}
}

// nextChunk returns the first chunk that has entries left to compare, and the cursors that have them.
func (a *reconciliation) nextChunk() (id ids.ChunkID, among []*cursor) {
	for _, u := range a.cursors {
		switch {
		case len(u.entries) == 0:
		case among == nil || u.entries[0].Chunk < id:
			id, among = u.entries[0].Chunk, append(among[:0], u)
		case u.entries[0].Chunk == id:
			among = append(among, u)
		}
	}
	return id, among
}

// compareListed compares the entries of a chunk until one of the cursors has none of them left.
func (e *Engine) compareListed(id ids.ChunkID, among []*cursor) {
	c := e.chunks.withID(id) // nil if a shrink has removed it since it was listed
	var compared uint16
	for pos, r := range c.members() {
		if c.backfills[pos] == nil && slices.Contains(e.attach.members, r) {
			compared |= 1 << pos
		}
	}
	for !slices.ContainsFunc(among, func(u *cursor) bool { return len(u.entries) == 0 || u.entries[0].Chunk != id }) {
		var has [maxReplicas]wire.Entry
		blocks := firstRange(among)
		best := blocks
		for _, u := range among {
			en := u.take(blocks)
			if pos := slices.Index(c.members(), u.r); pos >= 0 {
				has[pos] = en
			}
			if better(en, best) {
				best = en
			}
		}
		var lack uint16
		for pos := range c.members() {
			if better(best, has[pos]) {
				lack |= compared & (1 << pos)
			}
		}
		if lack != 0 {
			e.attach.noteFlushed(c, has[:len(c.replicas)])
			e.attach.planCopy(best, compared&^lack, lack)
		}
	}
}

// firstRange returns the first of the cursors' entries, cut off where another begins or ends.
func firstRange(among []*cursor) wire.Entry {
	first := slices.MinFunc(among, func(a, b *cursor) int { return comparePlaces(a.entries[0], b.entries[0]) }).entries[0]
	end := first.End()
	for _, u := range among {
		switch en := u.entries[0]; {
		case en.Layer != first.Layer:
		case en.Block == first.Block:
			end = min(end, en.End())
		default:
			end = min(end, en.Block)
		}
	}
	return subrange(first, first.Block, end)
}

// take removes and returns the cursor's state of the blocks of a firstRange. It is zero if they are not listed.
func (u *cursor) take(blocks wire.Entry) wire.Entry {
	en := u.entries[0]
	switch {
	case comparePlaces(en, blocks) != 0:
		return wire.Entry{}
	case en.End() == blocks.End():
		u.entries = u.entries[1:]
	default:
		u.entries[0] = subrange(en, blocks.End(), en.End())
	}
	return subrange(en, blocks.Block, blocks.End())
}

// better reports whether a should be kept rather than b. The newer version wins; for the same
// version, a readable entry wins over a poisoned one.
func better(a, b wire.Entry) bool {
	return a.Version > b.Version || a.Version == b.Version && b.Kind == wire.EntryPoison && a.Kind != wire.EntryPoison
}

// planCopy adds an entry to the plan, unless that is full.
func (a *attach) planCopy(en wire.Entry, have, lack uint16) {
	if a.planned >= a.planLimit {
		a.resume = cmp.Or(a.resume, &listPosition{a.whole, blockKey{en.Chunk, en.Layer, en.Block}})
		return
	}
	a.planned++
	for i := len(a.plan) - 1; i >= 0 && a.plan[i].chunk == en.Chunk; i-- {
		if p := a.plan[i]; p.have == have && p.lack == lack {
			p.entries = append(p.entries, en)
			return
		}
	}
	a.plan = append(a.plan, &plannedCopy{chunk: en.Chunk, have: have, lack: lack, entries: []wire.Entry{en}})
}

func (e *Engine) copyPlan() {
	a := e.attach
	a.phase, a.surveyed, a.cursors = attachCopy, true, nil
	if len(a.plan) > 0 && len(e.layers.merges) > 0 {
		e.tellLayers() // a member that receives merged blocks must not serve a deleted layer by itself
	}
	e.nextTransfers()
}

// nextTransfers keeps up to attachTransfers transfers running. When all have finished, the listings
// resume, or the members are identical and the flush phase begins.
func (e *Engine) nextTransfers() {
	a := e.attach
	for a.phase == attachCopy && a.pending < attachTransfers && len(a.plan) > 0 {
		p := a.plan[0]
		a.plan = a.plan[1:]
		if c := e.chunks.withID(p.chunk); c != nil {
			a.pending++
			e.runTransfer(e.attachTransfer(c, p))
		}
	}
	switch at := a.resume; {
	case a.phase != attachCopy || a.pending > 0:
	case at != nil:
		a.plan, a.planned, a.resume = nil, 0, nil
		e.listFrom(*at)
	default:
		e.flushAttach()
	}
}

func (e *Engine) attachTransfer(c *chunk, p *plannedCopy) *transfer {
	es := p.entries
	retryPoison(es, func(en wire.Entry) bool { return !p.final && e.attach.unflushed(en) })
	a, try := e.attach, e.attach.try
	t := &transfer{limit: ids.MakeVersion(e.epoch, 0), runs: runs(es), placed: true,
		live: func() bool { return e.attach == a && a.try == try && a.phase == attachCopy }}
	for pos, r := range c.replicas {
		if p.have&(1<<pos) != 0 {
			t.from = append(t.from, r)
		} else if p.lack&(1<<pos) != 0 {
			t.to = append(t.to, r)
		}
	}
	// Poison would replace the targets' older blocks, which are valid if the attach needs none of the
	// sources. That is not so if a target lacks flushed writes, like a restored image.
	t.waits = func(s *replica) bool {
		return e.dispensable(t.from...) && !slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Version <= s.durable })
	}
	var withdrawn []wire.Entry
	t.fallback = func(en wire.Entry) bool {
		if p.final || !e.withdraws(t, en) {
			return false
		}
		withdrawn = append(withdrawn, en)
		e.install(t, nil, nil)
		return true
	}
	t.ended = func(f *failure) {
		if f != nil && unreadable(f.rep) {
			e.goOnWithout(f.rep.Err().Error(), t.from...)
			return
		}
		if f != nil && f.rep.Kind == wire.Read && f.rep.Status == status.NotFound && len(e.layers.chain) > 0 {
			a.phase = attachSeal // a layer was removed after it was listed
			return
		}
		if f != nil {
			e.attachFailed(f.r, f.rep)
			return
		}
		e.planOlder(c, t, withdrawn)
	}
	return t
}
