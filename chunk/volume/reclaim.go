package volume

import (
	"cmp"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// The way of a deleted layer whose child still looks through it:
//
//  1. Every member is told which layers there are and that this one is merged.
//  2. Chunk by chunk, every member gives the layer's blocks to the child.
//  3. When all members have, for all chunks, metadata takes the layer away.
//     Until it is known whether it did, nothing else is merged: a layer that
//     may be gone already must not be given another one's blocks.
//
// Members may be at different places meanwhile: a chunk shows the same through
// its layers before, during and after. Only comparing them layer by layer would
// be confused: so this goes on only while all members are in sync, and a join
// copies from none that has a merge to answer. A seal ends what a store was
// merging, so attach finds them at rest too.

const (
	reclaimChunks = 2 // under way at a time
	reclaimRetry  = time.Second
	reclaimSick   = 30 * time.Second // after a bad block or a full store
)

// reclaim is the merging under way.
type reclaim struct {
	layer     ids.LayerID
	queue     []*chunk
	active    int // chunks under way, ≤ reclaimChunks; or members being told
	announced bool
	call      *MetaCall
	asked     uint64        // revision of an earlier asking whose outcome is unknown; 0: none
	after     time.Duration // it is asked again
}

// quiet reports whether every member is in sync and serves.
func (e *Engine) quiet() bool {
	return e.state == Serving && e.member.call == nil &&
		!slices.ContainsFunc(e.replicas, func(r *replica) bool { return !r.gone && (!r.readable() || r.join != nil) }) &&
		!slices.ContainsFunc(e.relocations.backfills, func(f *backfill) bool { return f.phase != backfillWait }) // nor are copies compared meanwhile
}

// stepReclaim goes as far as it can.
func (e *Engine) stepReclaim() {
	rc := e.reclaim
	switch {
	case rc == nil:
		if e.now < e.reclaimAfter || !e.quiet() {
			return
		}
		if rc = e.nextReclaim(); rc == nil {
			return
		}
		e.reclaim = rc
		e.announceMerge(rc)
	case !e.quiet():
		if rc.call == nil && rc.asked == 0 { // else the answer decides
			e.endReclaim(reclaimRetry)
		}
	}
	e.mergeChunks()
}

// nextReclaim finds the oldest layer that can be merged.
func (e *Engine) nextReclaim() *reclaim {
	var best *pb.Layer
	for _, l := range e.layers.all {
		if l.State == pb.LayerState_LAYER_STATE_DELETED && ids.LayerID(l.Id) != e.layers.top && (best == nil || l.Id < best.Id) && len(e.childrenOf(l)) == 1 {
			best = l
		}
	}
	if best == nil {
		return nil
	}
	return &reclaim{layer: ids.LayerID(best.Id), queue: e.chunks.list()}
}

func (e *Engine) childrenOf(p *pb.Layer) (out []*pb.Layer) {
	for _, l := range e.layers.all {
		if l.HasParent && l.Parent == p.Id {
			out = append(out, l)
		}
	}
	return out
}

// LayerEntries lists layers as a store is told of them (wire.Layers), by rising
// id.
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

// layerList is what stores are to know of the layers. Metadata lists them by
// rising id.
func (e *Engine) layerList() []wire.Entry {
	v := &pb.VolumeLayers{}
	for _, l := range e.layers.all {
		ref := &pb.LayerRef{Id: l.Id, ParentDistance: l.Id + 1}
		if l.HasParent {
			ref.ParentDistance = l.Id - l.Parent
		}
		if ch := e.childrenOf(l); l.State == pb.LayerState_LAYER_STATE_DELETED && len(ch) == 1 {
			ref.Merging, ref.Into = true, ch[0].Id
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

// announceMerge tells every member, and then begins with the chunks.
func (e *Engine) announceMerge(rc *reclaim) {
	list := e.layerList()
	for _, r := range e.replicas {
		if r.gone {
			continue
		}
		rc.active++
		q := &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: list}
		e.call(r, q, func(rep *wire.Reply) {
			if e.reclaim != rc {
				return
			}
			if rep.Status != status.OK {
				e.reclaimFailed(r, rep)
				return
			}
			if rc.active--; rc.active == 0 {
				rc.announced = true
				e.mergeChunks()
			}
		})
	}
	rc.announced = rc.active == 0 // no members
}

// mergeChunks keeps reclaimChunks under way, and ends with the commit.
func (e *Engine) mergeChunks() {
	rc := e.reclaim
	for rc != nil && rc == e.reclaim && rc.announced && rc.active < reclaimChunks && len(rc.queue) > 0 {
		c := rc.queue[0]
		rc.queue = rc.queue[1:]
		if c.id != 0 && c.count() > 0 { // none: the volume's end was cut off with it
			e.mergeChunk(rc, c)
		}
	}
	if rc != nil && rc == e.reclaim && rc.announced && rc.call == nil && e.now >= rc.after && rc.active == 0 && len(rc.queue) == 0 {
		rc.call = &MetaCall{Prune: &pb.PruneLayer{VolumeId: uint64(e.volume), Epoch: uint32(e.epoch), Revision: e.revision, Layer: uint32(rc.layer), Marks: e.marks()}}
		e.out.Meta = append(e.out.Meta, rc.call)
	}
}

func (e *Engine) mergeChunk(rc *reclaim, c *chunk) {
	rc.active++
	left := c.count()
	for pos, r := range c.replicas {
		if r.index < 0 || c.backfills[pos] != nil {
			continue
		}
		r.merging++
		e.call(r, &wire.Request{Kind: wire.Merge, Chunk: c.id, Layer: rc.layer}, func(rep *wire.Reply) {
			r.merging--
			if e.reclaim != rc {
				return
			}
			if rep.Status != status.OK {
				e.reclaimFailed(r, rep)
				return
			}
			if left--; left == 0 {
				rc.active--
				e.mergeChunks()
			}
		})
	}
}

// reclaimFailed gives the merging up for a while. What was merged stays so.
func (e *Engine) reclaimFailed(r *replica, rep *wire.Reply) {
	switch rep.Status {
	case status.Corrupt, status.NoSpace:
		e.endReclaim(reclaimSick)
		e.reclaimWhy = rep.Detail
	case status.NotFound: // it has heard more of the layers than this engine
		e.lookAgain()
		e.endReclaim(reclaimRetry)
	case status.Unavailable, status.Shutdown:
		e.endReclaim(reclaimRetry)
	default:
		e.endReclaim(reclaimRetry)
		e.replicaFailed(r, rep)
	}
}

func (e *Engine) endReclaim(pause time.Duration) {
	e.reclaim, e.reclaimAfter = nil, e.now+pause
}

// prunedLayer takes metadata's answer. One that is not known is asked for again;
// so is a refusal after it, unless the first asking's revision is over.
func (e *Engine) prunedLayer(ev *MetaDone) {
	rc := e.reclaim
	if ev.Err == nil && ev.Result.GetVolume() != nil {
		e.reclaim, e.reclaimWhy = nil, ""
		e.layers.prune(rc.layer)
		e.layers.take(ev.Result.Volume)
		return
	}
	e.lookAgain() // it may have happened
	switch status.Of(ev.Err) {
	case status.Unavailable, status.Unknown, status.Timeout, status.Shutdown:
		rc.asked = cmp.Or(rc.asked, ev.Call.Prune.Revision)
	}
	if rc.asked == 0 || rc.asked != ev.Call.Prune.Revision && status.Of(ev.Err) == status.Conflict {
		e.endReclaim(reclaimRetry)
		return
	}
	rc.call, rc.after = nil, e.now+reclaimRetry
}

// announceLayers tells a replica which layers there are, before a copy on it counts.
// Those it takes the copy from may have dropped a layer since it heard last: then it has
// nothing of that layer either, and would take a late read of it for one of holes, through
// which older layers show. What its sources had dropped by now was deleted before, so a
// later answer of metadata is new enough.
func (e *Engine) announceLayers(r *replica, then func(*wire.Reply)) {
	if len(e.layers.all) == 0 {
		then(&wire.Reply{Kind: wire.Layers})
		return
	}
	e.afterLook(func(err error) {
		if err != nil {
			then(&wire.Reply{Kind: wire.Layers, Status: status.Of(err), Detail: err.Error()})
			return
		}
		e.call(r, &wire.Request{Kind: wire.Layers, Layer: e.layers.last, Entries: e.layerList()}, then)
	})
}

// question waits for the volume as metadata knows it after the question was put.
type question struct {
	call *MetaCall // whose answer is new enough; nil: not asked yet
	then func(error)
}

func (e *Engine) afterLook(then func(error)) {
	e.questions = append(e.questions, &question{then: then})
}

// startLooking has metadata asked, once for all that wait.
func (e *Engine) startLooking() {
	for _, t := range e.questions {
		if t.call == nil && e.look != nil && e.lookFor != e.look {
			return // after that one, which was asked before
		}
		if t.call == nil {
			e.lookAgain()
			e.lookFor, t.call = e.look, e.look
		}
	}
	e.lookFor = nil
}

// answered goes on with those that a call was asked for.
func (e *Engine) answered(ev *MetaDone) {
	waiting := e.questions
	e.questions = nil
	for _, t := range waiting {
		if t.call == ev.Call {
			t.then(ev.Err)
		} else {
			e.questions = append(e.questions, t)
		}
	}
}

// lookAgain has the shell bring the volume as metadata knows it.
func (e *Engine) lookAgain() {
	if e.look == nil && e.state != Ended {
		e.look = &MetaCall{Look: true}
		e.out.Meta = append(e.out.Meta, e.look)
	}
}

// reclaiming reports whether a deleted layer waits to be merged.
func (e *Engine) reclaiming() bool { return e.reclaim != nil || e.nextReclaim() != nil }
