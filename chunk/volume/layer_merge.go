// This file merges deleted snapshot layers with their children.

package volume

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A deleted layer that its only child still reads through is merged with it as follows:
//
//  1. Every in-sync member is told which layers exist and that this one is being merged, and
//     reports the sizes of the two layers.
//  2. Chunk by chunk, these members move the layer's blocks up to the child. If the child is frozen
//     and much smaller, they move its blocks down to the layer instead. A much smaller top
//     defers the merge (deferred_merge.go). Chunks with nothing to move are skipped (chunk_selection.go).
//  3. When all of them have merged all chunks, metadata prunes the layer, or records that it is
//     kept. No other merge starts until that outcome is known, because a layer that may already be
//     gone must not receive another layer's blocks.
//
// No data depends on the record of a kept layer: a layer disappears only after a merge upward,
// which moves whatever the layer holds at that time. So the direction may change between attempts.
//
// Members may progress at different rates, since a chunk reads the same before, during and after
// the merge. Only a layer-by-layer comparison would see a difference. So no merge runs during a
// join or a backfill, and these never copy from a member with a merge outstanding. A seal stops a
// store's merging, so an attach also finds the members at rest.
//
// The newest layer is merged first, so a layer never moves down while it has received only a part
// of its own child. An attach gives each member the newest entry of each layer, and could otherwise
// put an old entry of that layer on top of a newer one that has passed through it.
//
// While a member is out of sync, only layers created since may give up their blocks. Its replicas
// thus keep all layers that they have data of, in case a recovery needs them.

const (
	reclaimChunks = 2 // chunks merged concurrently
	reclaimRetry  = time.Second
	reclaimSick   = 30 * time.Second // retry delay after a full store, or a bad block that is not repaired

	// stayRatio is how many times larger than its child a layer must be to stay. Moving up is worth
	// some more work, because it shortens the chain.
	stayRatio = 2
)

// reclaim is the state of the merge in progress.
type reclaim struct {
	merge
	down      bool      // the child's blocks move; until announced: they may
	sizes     [3]uint64 // data blocks of the layer and of its child, and those that it hides, on all members together
	review    bool      // nothing moves: the merge is deferred, or the layer is released
	record    pb.KeepLayer_Record
	queue     []*chunk
	active    int // chunks in progress (≤ reclaimChunks), or replies to the announcement
	announced bool
	call      *MetaCall
	revision  uint64        // of call
	asked     uint64        // revision of an earlier request whose outcome is unknown; 0: none
	after     time.Duration // when the request is repeated
}

// source returns the layer that gives up its blocks.
func (rc *reclaim) source() ids.LayerID {
	if rc.down {
		return rc.child
	}
	return rc.layer
}

// absent reports whether r is a member that is out of sync.
func (r *replica) absent() bool { return !r.gone && !r.inSync }

// stopsMerges reports whether r is joining, or is in sync and not serving.
func (r *replica) stopsMerges() bool { return !r.gone && (r.inSync && !r.readable() || r.join != nil) }

// quiet reports whether every in-sync member is serving, and no replica is being copied. A backfill
// compares replicas, which a merge would disturb. One that has not started waits for the merge,
// unless the volume is short of a member.
func (e *Engine) quiet() bool {
	return e.state == Serving && e.member.call == nil && !slices.ContainsFunc(e.replicas, (*replica).stopsMerges) && !e.checkingSurplus() &&
		!slices.ContainsFunc(e.relocations.backfills, func(f *backfill) bool {
			return f.phase != backfillWait || f.r.readable() && e.now >= f.after && slices.ContainsFunc(e.replicas, (*replica).absent)
		})
}

// firstMovable returns the oldest layer that may give up its blocks, and the absent member, if any,
// for which the older ones wait.
func (e *Engine) firstMovable() (first ids.LayerID, waitsFor *replica) {
	for _, r := range e.replicas {
		if from := cmp.Or(r.mergeFrom, math.MaxUint32); r.absent() && from > first {
			first, waitsFor = from, r
		}
	}
	return first, waitsFor
}

// stepReclaim advances the merge as far as possible.
func (e *Engine) stepReclaim() {
	rc := e.reclaim
	if rc == nil && (len(e.layers.merges) == 0 || e.now < e.reclaimAfter) {
		return
	}
	first, _ := e.firstMovable()
	switch {
	case rc == nil:
		e.beginReclaim(first)
	case !e.quiet() || rc.source() < first:
		if rc.call == nil && rc.asked == 0 { // otherwise metadata's reply decides
			e.endReclaim(reclaimRetry)
		}
	}
	e.mergeChunks()
}

// beginReclaim starts the next merge, unless requests of an earlier one, which may have gone in the
// other direction, are still outstanding.
func (e *Engine) beginReclaim(first ids.LayerID) {
	m, down, ok := e.nextMerge(first)
	switch {
	case !ok || !e.quiet() || slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.merging > 0 }):
	case e.layers.revision < e.reclaimKnown:
		e.requestRefresh()
		e.endReclaim(reclaimRetry)
	default:
		e.reclaim = &reclaim{merge: m, down: down, review: e.mayDefer(m), queue: e.chunks.list()}
		e.announceMerge(e.reclaim)
	}
}

// nextMerge finds the newest layer that can be merged, and reports whether its child may move down.
func (e *Engine) nextMerge(first ids.LayerID) (m merge, down, ok bool) {
	for _, m := range e.layers.merges {
		if e.canMerge(m, first) || m.kept && e.reviewDue(m, first) {
			return m, e.mayMoveDown(m, first), true
		}
	}
	return merge{}, false, false
}

// canMerge reports whether m has work left that need not wait for an absent member.
func (e *Engine) canMerge(m merge, first ids.LayerID) bool {
	return e.layers.pending(m) && (m.layer >= first || e.mayMoveDown(m, first) && !slices.Contains(e.reclaimUpward, m))
}

func (e *Engine) mayMoveDown(m merge, first ids.LayerID) bool {
	frozen := m.child < e.layers.top
	return m.mayStay && frozen && m.child >= first
}

// LayerEntries encodes a volume's layers for a wire.Layers request, in ascending order of id.
func LayerEntries(v *pb.VolumeLayers) []wire.Entry {
	out := make([]wire.Entry, 0, len(v.Layers))
	for _, l := range v.Layers {
		en := wire.Entry{Layer: ids.LayerID(l.Id), Sum: l.ParentDistance}
		if l.Merging {
			en.Kind, en.Block = wire.EntryZero, ids.Block(l.Into)
		}
		out = append(out, en)
	}
	return out
}

// layerList returns the layer list to send to stores. Metadata keeps the layers in ascending order
// of id.
func (e *Engine) layerList() []wire.Entry {
	v := &pb.VolumeLayers{}
	for _, l := range e.layers.all {
		ref := &pb.LayerRef{Id: l.Id, ParentDistance: l.Id + 1}
		if l.HasParent {
			ref.ParentDistance = l.Id - l.Parent
		}
		if m, ok := e.layers.mergeOf(ids.LayerID(l.Id)); ok {
			ref.Merging, ref.Into = true, uint32(m.child)
		}
		v.Layers = append(v.Layers, ref)
	}
	return LayerEntries(v)
}

// tellLayers tells the members of a new top before anything is written to it, so that the
// flush of that data covers its parent too: metadata that is restored from a backup learns
// the layers from the stores. Nothing waits for the answers, since garbage collection
// repeats the list.
func (e *Engine) tellLayers() {
	if len(e.layers.all) == 0 {
		return
	}
	list := e.layerList()
	for _, r := range e.replicas {
		if r.writable() {
			e.call(r, &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: list}, func(*wire.Reply) {})
		}
	}
}

// announceMerge notifies every in-sync member of the merge, and then starts on the chunks.
func (e *Engine) announceMerge(rc *reclaim) {
	list := e.layerList()
	ask := func(r *replica, q *wire.Request) {
		rc.active++
		e.call(r, q, func(rep *wire.Reply) {
			switch {
			case e.reclaim != rc:
				return
			case rep.Status != status.OK:
				e.reclaimFailed(r, rep)
				return
			case q.Kind == wire.Stat && len(rep.Digests) < len(rc.sizes): // without sizes, upward is always right
				rc.down = false
			case q.Kind == wire.Stat:
				for i := range rc.sizes {
					rc.sizes[i] += rep.Digests[i]
				}
			}
			if rc.active--; rc.active == 0 {
				e.chooseDirection(rc)
				e.mergeChunks()
			}
		})
	}
	for _, r := range e.replicas {
		if r.gone || r.absent() {
			continue
		}
		ask(r, &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: list})
		if rc.down || rc.review {
			ask(r, &wire.Request{Kind: wire.Stat, Flags: wire.FlagEntries, Layer: rc.layer, Block: ids.Block(rc.child)})
		}
	}
	if rc.active == 0 { // no members
		e.chooseDirection(rc)
	}
}

// chooseDirection decides which layer moves. If that one must wait for an absent member, the merge
// is put aside.
func (e *Engine) chooseDirection(rc *reclaim) {
	if rc.review {
		e.chooseDeferral(rc)
		return
	}
	rc.down = rc.down && rc.sizes[0] > stayRatio*rc.sizes[1]
	if first, _ := e.firstMovable(); rc.source() < first {
		e.reclaimUpward = slices.DeleteFunc(e.reclaimUpward, func(m merge) bool { return !slices.Contains(e.layers.merges, m) })
		e.reclaimUpward = append(e.reclaimUpward, rc.merge)
		e.endReclaim(0)
		return
	}
	e.compare = nil // its lists would name blocks that have moved
	e.noteMerge()
	e.selectMergeChunks(rc)
}

// mergeChunks keeps up to reclaimChunks merges running, and finally reports to metadata.
func (e *Engine) mergeChunks() {
	rc := e.reclaim
	for rc != nil && rc == e.reclaim && rc.announced && rc.active < reclaimChunks && len(rc.queue) > 0 {
		c := rc.queue[0]
		rc.queue = rc.queue[1:]
		if c.id != 0 {
			e.mergeChunk(rc, c)
		}
	}
	if rc == nil || rc != e.reclaim || !rc.announced || rc.call != nil || e.now < rc.after || rc.active > 0 || len(rc.queue) > 0 {
		return
	}
	rc.call, rc.revision = &MetaCall{}, e.revision
	if rc.down || rc.review {
		rc.call.Keep = &pb.KeepLayer{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, Layer: uint32(rc.layer), Child: uint32(rc.child), Marks: e.marks(), Record: rc.record}
	} else {
		rc.call.Prune = &pb.PruneLayer{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, Layer: uint32(rc.layer), Marks: e.marks()}
	}
	e.out.Meta = append(e.out.Meta, rc.call)
}

func (e *Engine) mergeChunk(rc *reclaim, c *chunk) {
	var who []*replica
	for pos, r := range c.replicas {
		if r.index >= 0 && c.backfills[pos] == nil && !r.absent() {
			who = append(who, r)
		}
	}
	left := len(who)
	if left == 0 { // a shrink removed the chunk, or only absent members have it
		return
	}
	rc.active++
	for _, r := range who {
		q := &wire.Request{Kind: wire.Merge, Chunk: c.id, Layer: rc.layer}
		if rc.down {
			q.Kind, q.Block = wire.MergeDown, ids.Block(rc.child)
		}
		r.merging++
		e.call(r, q, func(rep *wire.Reply) {
			r.merging--
			if e.reclaim != rc {
				return
			}
			if rep.Status != status.OK {
				e.reclaimFailed(r, rep)
				if rep.Status == status.Corrupt {
					e.awaitRepair(mergeFault{r, c.id, rep.Block})
				}
				return
			}
			if left--; left == 0 {
				rc.active--
				e.mergeChunks()
			}
		})
	}
}

// probeMerging keeps a replica that only merges from counting as stalled. A merge may take long, because
// it queues behind others and yields to guests. Unlike a ping, a flush waits for the store's log.
func (e *Engine) probeMerging(r *replica) {
	if r.up && r.merging > 0 && r.busy == r.merging && e.waited(r) >= e.cfg.Stall/4 {
		e.call(r, &wire.Request{Kind: wire.Flush}, func(*wire.Reply) {}) // if the store has failed, so does the merge
	}
}

// reclaimFailed suspends the merge for a while. Chunks already merged stay merged.
func (e *Engine) reclaimFailed(r *replica, rep *wire.Reply) {
	switch rep.Status {
	case status.Corrupt, status.NoSpace:
		e.endReclaim(reclaimSick)
		e.reclaimWhy = fmt.Sprintf("store %s on host %s: %s", r.store.Short(), r.host, rep.Detail)
	case status.NotFound: // the store has a newer layer list than this engine
		e.requestRefresh()
		e.endReclaim(reclaimRetry)
	case status.Unavailable, status.Shutdown:
		e.endReclaim(reclaimRetry)
	default:
		e.endReclaim(reclaimRetry)
		e.replicaFailed(r, rep)
	}
}

func (e *Engine) endReclaim(pause time.Duration) {
	e.reclaim, e.reclaimAfter, e.reclaimAwaits = nil, e.now+pause, nil
}

// mergeFault is a bad block at which a merge has failed.
type mergeFault struct {
	r     *replica
	chunk ids.ChunkID
	block ids.Block
}

// awaitRepair asks for the bad blocks that the store has just listed, so that their repair ends the
// pause. A block that fails again gets the whole pause: its disk may be unable to read what it writes.
func (e *Engine) awaitRepair(f mergeFault) {
	e.damageAt = e.now
	if !slices.Contains(e.reclaimFaults, f) {
		e.reclaimFaults, e.reclaimAwaits = append(e.reclaimFaults, f), f.r
	}
}

// resumeMerge ends the pause of a merge that waits for r's repair. It clears the reason too, because a
// detached volume stays attached for a merge only while there is none.
func (e *Engine) resumeMerge(r *replica) {
	if e.reclaimAwaits == r {
		e.reclaimAfter, e.reclaimAwaits, e.reclaimWhy = min(e.reclaimAfter, e.now+reclaimRetry), nil, ""
	}
}

// mergeRecorded handles metadata's reply to the request that ends a merge. After an unknown outcome
// the request is repeated. It is also repeated after a subsequent refusal, unless the revision of
// the first request has been superseded. An update of a later revision then shows its outcome.
func (e *Engine) mergeRecorded(ev *MetaDone) {
	rc := e.reclaim
	if ev.Err == nil && ev.Result.GetVolume() != nil {
		e.reclaim, e.reclaimWhy, e.reclaimFaults = nil, "", nil
		if rc.call.Prune != nil {
			e.layers.prune(rc.layer)
			e.deferral = deferral{} // a deferred layer may have received blocks that the top hides
		}
		e.layers.take(ev.Result.Volume)
		e.rescanEmpties(0)
		return
	}
	e.requestRefresh() // the request may have taken effect
	switch status.Of(ev.Err) {
	case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown:
		rc.asked = cmp.Or(rc.asked, rc.revision)
	}
	switch {
	case rc.asked == 0:
		e.endReclaim(reclaimRetry)
	case rc.asked != rc.revision && status.Of(ev.Err) == status.Conflict:
		e.reclaimKnown = rc.revision
		e.endReclaim(reclaimRetry)
	default:
		rc.call, rc.after = nil, e.now+reclaimRetry
	}
}

// announceLayers sends r the current layer list before a replica on it is committed. The sources
// may have dropped a layer since r last received the list. r then has nothing of that layer either,
// and would answer a late read of it with holes, exposing older layers. Any layer that the sources
// have dropped by now was deleted earlier, so a metadata reply requested from now on is recent
// enough.
func (e *Engine) announceLayers(r *replica, then func(*wire.Reply)) {
	if len(e.layers.all) == 0 {
		then(&wire.Reply{Kind: wire.Layers})
		return
	}
	e.afterRefresh(func(err error) {
		if err != nil {
			then(&wire.Reply{Kind: wire.Layers, Status: status.Of(err), Detail: err.Error()})
			return
		}
		e.call(r, &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: e.layerList()}, then)
	})
}

// refreshWaiter waits for a metadata refresh that is requested after the waiter was created.
type refreshWaiter struct {
	call *MetaCall // the request whose reply is recent enough; nil: not sent yet
	then func(error)
}

// afterRefresh calls then once metadata that was requested after this call has been applied, or
// with the error of that request.
func (e *Engine) afterRefresh(then func(error)) {
	e.refreshWaiters = append(e.refreshWaiters, &refreshWaiter{then: then})
}

// startRefresh sends one refresh request on behalf of all waiters.
func (e *Engine) startRefresh() {
	for _, t := range e.refreshWaiters {
		if t.call == nil && e.refreshCall != nil && e.waitersCall != e.refreshCall {
			return // wait for the running request, which was sent too early
		}
		if t.call == nil {
			e.requestRefresh()
			e.waitersCall, t.call = e.refreshCall, e.refreshCall
		}
	}
	e.waitersCall = nil
}

// wakeRefreshWaiters resumes the waiters of the request that ev answers.
func (e *Engine) wakeRefreshWaiters(ev *MetaDone) {
	waiting := e.refreshWaiters
	e.refreshWaiters = nil
	for _, t := range waiting {
		if t.call == ev.Call {
			t.then(ev.Err)
		} else {
			e.refreshWaiters = append(e.refreshWaiters, t)
		}
	}
}

// requestRefresh asks the gateway for the volume's current metadata.
func (e *Engine) requestRefresh() {
	if e.refreshCall == nil && e.state != Ended {
		e.refreshCall = &MetaCall{Look: true}
		e.out.Meta = append(e.out.Meta, e.refreshCall)
	}
}

// reclaiming reports whether a deleted layer is being merged or waits for it.
func (e *Engine) reclaiming() bool {
	return e.reclaim != nil || slices.ContainsFunc(e.layers.merges, e.layers.pending)
}

// mergeWhy returns the reason why no merge is making progress, or "".
func (e *Engine) mergeWhy() string {
	if e.reclaim != nil || !e.reclaiming() {
		return e.reclaimWhy
	}
	first, r := e.firstMovable()
	if i := slices.IndexFunc(e.replicas, (*replica).stopsMerges); i >= 0 {
		r = e.replicas[i]
	} else if _, _, ok := e.nextMerge(first); ok || r == nil {
		return e.reclaimWhy
	}
	return fmt.Sprintf("merging waits until store %s on host %s is in sync", r.store.Short(), r.host)
}
