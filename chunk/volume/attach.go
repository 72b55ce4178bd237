package volume

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// attach holds the state of an attach, which leads from a committed epoch to serving:
//
//	seal → exclude unreachable members → reconcile writes above the durable
//	version → flush → settle → serve
//
// Any failure restarts the attach at the seal phase. That is safe because no client I/O has been
// served yet.
type attach struct {
	phase     attachPhase
	started   time.Duration
	decided   uint64 // suspicion number at which it was decided to exclude the unreachable members; 0: not yet
	try       int    // distinguishes the replies of this attempt from those of earlier ones
	pending   int    // outstanding replies or transfers of the current phase
	durable   ids.Version
	best      map[blockKey]wire.Entry // the newest state of each block above the durable version
	has       map[*replica]map[blockKey]wire.Entry
	transfers []*transfer // not started yet
	bounced   []*replica  // members that were reconnected because they were late
	sick      []*replica  // sealed members that this attempt goes on without

	timeouts map[*replica]int // reconnects of members that it waits for
}

type attachPhase uint8

const (
	attachSeal attachPhase = iota
	attachExclude
	attachList
	attachCopy
	attachFlush
	attachSettle
)

// attachTransfers is the maximum number of concurrent transfers during an attach.
const attachTransfers = 2

type blockKey struct {
	chunk ids.ChunkID
	layer ids.LayerID
	block ids.Block
}

func (e *Engine) beginAttach() {
	e.state = Attaching
	e.alloc.pieces = map[ids.ChunkIndex][]piece{}
	e.attach = &attach{started: e.now, timeouts: map[*replica]int{}}
}

// stepAttach advances the attach as far as possible.
func (e *Engine) stepAttach() {
	a := e.attach
	if a == nil || a.phase != attachSeal || e.metaBusy() {
		return
	}
	var reached, unreached []*replica
	allLost := true
	for _, r := range e.replicas {
		switch {
		case !r.inSync:
		case r.up && r.sealed && !r.excluding:
			reached = append(reached, r)
		default:
			unreached = append(unreached, r)
			allLost = allLost && (r.lost || r.excluding)
		}
	}
	if len(unreached) == 0 {
		e.giveUpAt = 0
		e.beginReconcile(reached)
		return
	}
	if why := e.insufficient(len(reached)); why != "" {
		e.why = why
		return
	}
	if (allLost || e.now-a.started >= e.sealWait(unreached)) && e.confirmAlive(reached) {
		a.phase, a.decided = attachExclude, 0
		e.commitExclusion(unreached)
	}
}

// sealWait returns how long the attach waits for members once it has enough. If the others' disks are
// slow too, those that are connected get longer.
func (e *Engine) sealWait(unreached []*replica) time.Duration {
	wait := e.cfg.SealWait
	for _, r := range unreached {
		if r.up && !r.excluding {
			wait = max(wait, min(e.patience(r), reportWaitAfter))
		}
	}
	return wait
}

// confirmAlive reports whether every reached member has replied to a request sent after the
// decision to continue without the others (see mayPropose). A member that does not reply loses its
// link, and the decision is made again.
func (e *Engine) confirmAlive(reached []*replica) bool {
	a := e.attach
	if a.decided == 0 {
		a.decided = e.newSuspicion()
	}
	all := true
	for _, r := range reached {
		if !e.answeredSince(r, a.decided) {
			e.ping(r)
			all = false
		}
	}
	return all
}

// insufficient returns the reason why the sealed members are not enough to serve, or "". Every
// chunk needs all acknowledged writes: either from one replica that has lost nothing since the
// durable version, or from all of its in-sync replicas together. If a replica stays missing, the
// flushed writes have to do (power_cut.go).
func (e *Engine) insufficient(reached int) string {
	if reached == 0 {
		e.giveUpAt = 0
		return "waiting for a replica: none is reachable"
	}
	var lacking []*layout
	for _, l := range e.layoutsInUse() {
		whole, all := false, true
		for pos, r := range l.replicas {
			if l.backfills[pos] != nil {
				continue
			}
			sealed := r.inSync && r.up && r.sealed && !r.excluding
			whole = whole || (sealed && r.intact)
			all = all && (!r.inSync || sealed)
		}
		if !whole && !all && !e.flushedSuffices(l) {
			lacking = append(lacking, l)
		}
	}
	if l := e.stillAwaited(lacking, (*replica).readable); l != nil {
		return fmt.Sprintf("waiting for a replica that has all writes to chunk %d", e.firstChunkWith(l).index)
	}
	return ""
}

// beginReconcile lists, on every member, the blocks above the lowest durable version that any
// member has logged. The highest durable version would suffice if every member still had all it
// ever flushed. But a store may have been restored from a recent image unnoticed, and its durable
// version then shows from where on it may lack writes. A new member has no durable version, nor has
// one restored to a state before its first flush; the chunks of such members are listed in full.
func (e *Engine) beginReconcile(members []*replica) {
	a := e.attach
	a.phase, a.try, a.pending, a.sick = attachList, a.try+1, 0, nil
	a.best, a.has, a.durable, a.transfers = map[blockKey]wire.Entry{}, map[*replica]map[blockKey]wire.Entry{}, 0, nil
	for _, r := range members {
		if a.durable == 0 || r.durable > 0 && r.durable < a.durable {
			a.durable = r.durable
		}
	}
	for _, r := range members {
		a.has[r] = map[blockKey]wire.Entry{}
		a.pending++
		e.listNewer(r, wire.Request{Kind: wire.Newer, Version: a.durable})
	}
	for _, c := range e.chunksOfNew(members) {
		for _, r := range members {
			if c.heldBy(r) {
				a.pending++
				e.listNewer(r, wire.Request{Kind: wire.Newer, Chunk: c.id, Count: wholePage})
			}
		}
	}
	if a.pending == 0 {
		e.listed()
	}
}

// MayHaveLostWrites reports whether the attach has found a chunk all of whose replicas had lost
// power. Writes that an earlier epoch acknowledged, but did not flush, may then be missing.
func (e *Engine) MayHaveLostWrites() bool { return e.noneIntact }

// noteLostWrites must precede the first Settle, which makes the members intact again.
func (e *Engine) noteLostWrites() {
	for _, l := range e.layoutsInUse() {
		some, whole := false, false
		for pos, r := range l.replicas {
			if l.backfills[pos] == nil && e.attach.has[r] != nil {
				some, whole = true, whole || r.intact
			}
		}
		e.noneIntact = e.noneIntact || some && !whole
	}
}

// wholePage is the maximum number of entries per reply when a chunk is listed in full.
const wholePage = 1024

// chunksOfNew returns the chunks of members that have no durable version. It returns nil if
// everything is being listed anyway.
func (e *Engine) chunksOfNew(members []*replica) []*chunk {
	fresh := slices.DeleteFunc(slices.Clone(members), func(r *replica) bool { return r.durable > 0 })
	if e.attach.durable == 0 || len(fresh) == 0 {
		return nil
	}
	return slices.DeleteFunc(e.chunks.list(), func(c *chunk) bool { return !slices.ContainsFunc(fresh, c.heldBy) })
}

// attachFailed restarts the attach at the seal phase. The caller has checked that the reply belongs
// to the current attempt.
func (e *Engine) attachFailed(r *replica, rep *wire.Reply) {
	e.attach.phase = attachSeal
	if rep.Status != status.Unavailable {
		e.exclude(r, rep.Err().Error())
	}
}

// listNewer records the entries that a member lists. If q.Count is set, only those of q.Chunk are
// recorded.
func (e *Engine) listNewer(r *replica, q wire.Request) {
	a, try := e.attach, e.attach.try
	e.call(r, &q, func(rep *wire.Reply) {
		if e.attach != a || a.try != try || a.phase != attachList {
			return
		}
		if rep.Status != status.OK {
			e.attachFailed(r, rep)
			return
		}
		beyond := func(en wire.Entry) bool { return q.Count > 0 && en.Chunk != q.Chunk }
		for _, en := range rep.Entries {
			if c := e.chunks.withID(en.Chunk); c == nil || !c.heldBy(r) || beyond(en) {
				continue // an unfinished replica, or one that has moved away
			}
			k := blockKey{en.Chunk, en.Layer, en.Block}
			a.has[r][k] = en
			if b, ok := a.best[k]; !ok || better(en, b) {
				a.best[k] = en
			}
		}
		if n := len(rep.Entries); n > 0 && rep.Flags&wire.FlagMore != 0 && !beyond(rep.Entries[n-1]) {
			last := rep.Entries[n-1]
			next := wire.Request{Kind: wire.Newer, Version: q.Version, Count: q.Count, Chunk: last.Chunk, Layer: last.Layer, Block: last.Block + 1}
			e.listNewer(r, next)
			return
		}
		if a.pending--; a.pending == 0 {
			e.listed()
		}
	})
}

// better reports whether a should be kept rather than b. The newer version wins; for the same
// version, a readable entry wins over a poisoned one.
func better(a, b wire.Entry) bool {
	return a.Version > b.Version || a.Version == b.Version && b.Kind == wire.EntryPoison && a.Kind != wire.EntryPoison
}

// listed finds the blocks that differ between members and copies them. Blocks of a chunk that the
// same members have and lack share one transfer.
func (e *Engine) listed() {
	a := e.attach
	a.phase = attachCopy
	type group struct {
		chunk      ids.ChunkID
		have, lack uint16
	}
	lists := map[group][]wire.Entry{}
	var order []group
	maps.DeleteFunc(a.best, func(k blockKey, best wire.Entry) bool { // drop the blocks that agree (nearly all) before sorting
		for _, has := range a.has {
			if better(best, has[k]) {
				return false
			}
		}
		return true
	})
	for _, k := range slices.SortedFunc(maps.Keys(a.best), blockKey.compare) {
		c := e.chunks.withID(k.chunk)
		if c == nil { // removed by a shrink since it was listed
			continue
		}
		g := group{chunk: k.chunk}
		if g.have, g.lack = e.holders(c, k); g.lack == 0 {
			continue
		}
		if lists[g] == nil {
			order = append(order, g)
		}
		lists[g] = append(lists[g], a.best[k])
	}
	if len(order) > 0 && len(e.layers.merges) > 0 {
		e.tellLayers() // a member that receives merged blocks must not serve a deleted layer by itself
	}
	for _, g := range order {
		a.transfers = append(a.transfers, e.attachTransfer(e.chunks.withID(g.chunk), g.have, g.lack, lists[g]))
	}
	e.nextTransfers()
}

// holders returns bit masks of the chunk's positions that have the best state of a block and of
// those that lack it.
func (e *Engine) holders(c *chunk, k blockKey) (have, lack uint16) {
	a := e.attach
	for pos, r := range c.replicas {
		if a.has[r] == nil || c.backfills[pos] != nil {
			continue
		}
		if en := a.has[r][k]; better(a.best[k], en) {
			lack |= 1 << pos
		} else {
			have |= 1 << pos
		}
	}
	return have, lack
}

func (e *Engine) attachTransfer(c *chunk, have, lack uint16, es []wire.Entry) *transfer {
	a, try := e.attach, e.attach.try
	t := &transfer{limit: ids.MakeVersion(e.epoch, 0), runs: runs(es), placed: true,
		live: func() bool { return e.attach == a && a.try == try && a.phase == attachCopy }}
	for pos, r := range c.replicas {
		if have&(1<<pos) != 0 {
			t.from = append(t.from, r)
		} else if lack&(1<<pos) != 0 {
			t.to = append(t.to, r)
		}
	}
	// Poison would replace the targets' older blocks, which are valid if the attach needs none of the
	// sources. That is not so if a target lacks flushed writes, like a restored image.
	t.waits = func(s *replica) bool {
		return e.dispensable(t.from...) && !slices.ContainsFunc(es, func(en wire.Entry) bool { return en.Version <= s.durable })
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
		a.pending--
		e.nextTransfers()
	}
	return t
}

// nextTransfers keeps up to attachTransfers transfers running. When all have finished, the members
// are identical and the flush phase begins.
func (e *Engine) nextTransfers() {
	a := e.attach
	for a.phase == attachCopy && a.pending < attachTransfers && len(a.transfers) > 0 {
		t := a.transfers[0]
		a.transfers = a.transfers[1:]
		a.pending++
		e.runTransfer(t)
	}
	if a.phase == attachCopy && a.pending == 0 && len(a.transfers) == 0 {
		e.flushAttach()
	}
}

// flushAttach makes the reconciled state durable on all members, and only then sends them the new
// durable version. If one member logged that version before all were durable, the next attach would
// not see what the others lack.
func (e *Engine) flushAttach() {
	e.noteLostWrites()
	e.attach.phase = attachFlush
	e.tellLayers()
	e.askAll(wire.Request{Kind: wire.Flush, Durable: e.attach.durable}, attachFlush, func() {
		durable := ids.MakeVersion(e.epoch, 0)
		e.attach.phase = attachSettle
		e.askAll(wire.Request{Kind: wire.Settle, Durable: durable}, attachSettle, func() { e.serve(durable) })
	})
}

// askAll sends the same request to every member and calls then once all have replied OK.
func (e *Engine) askAll(q wire.Request, phase attachPhase, then func()) {
	a, try := e.attach, e.attach.try
	a.pending = len(a.has)
	if a.pending == 0 {
		then()
		return
	}
	for _, r := range e.replicas {
		if a.has[r] == nil {
			continue
		}
		e.call(r, &wire.Request{Kind: q.Kind, Durable: q.Durable}, func(rep *wire.Reply) {
			if e.attach != a || a.try != try || a.phase != phase {
				return
			}
			if rep.Status != status.OK {
				e.attachFailed(r, rep)
				return
			}
			if q.Kind == wire.Settle {
				r.intact, r.settled = true, q.Durable
			}
			if a.pending--; a.pending == 0 {
				then()
			}
		})
	}
}

// serve ends the attach and admits the operations that were waiting.
func (e *Engine) serve(durable ids.Version) {
	e.durable = max(e.durable, durable)
	e.state, e.why, e.attach = Serving, "", nil
	e.flush.lastAt = e.now
	e.reportLostWrites()
	for _, r := range e.replicas {
		if r.inSync && r.up && r.sealed {
			e.resume(r)
		}
	}
	e.admitAll(e.waiting.takeAll())
}

func (a blockKey) compare(b blockKey) int {
	return cmp.Or(cmp.Compare(a.chunk, b.chunk), cmp.Compare(a.layer, b.layer), cmp.Compare(a.block, b.block))
}
