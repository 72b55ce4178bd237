// This file defers the merge of a large deleted layer into a small top layer.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// The top cannot move down while it is being written, and moving a large layer up would copy it
// only to free the few blocks that the top hides. So such a layer is recorded as kept although
// nothing has moved, until one of these happens:
//
//   - The top is frozen. Metadata then reopens the merge, which can now go downward.
//   - The top has grown so far that moving the layer up is in proportion to it.
//   - A store runs low on space. Only blocks of the top can be overwritten on a full store.
//   - The tenant's quota refuses a write. The layer may keep trimmed chunks charged.
//
// Metadata releases the layer before its first block moves up, so that an interrupted merge is
// finished. Restored metadata and writers of earlier releases record no release. The replicas of a
// deferred layer may therefore differ, and the comparison unites them (mergedElsewhere).

const (
	// hiddenShare bounds the space that a deferred merge would free to 1/hiddenShare of the layer.
	hiddenShare = 8
	// The layers are measured again when 1/reviewShare of the deleted one has been written or trimmed,
	// but at most once in reviewPause.
	reviewShare = 64
	reviewPause = time.Second
)

// deferral says when a deferred merge is measured again.
type deferral struct {
	layer  ids.LayerID
	blocks int64 // that may be written or trimmed until then
	after  time.Duration
}

// mayDefer reports whether m has a layer that may stay below the top.
func (e *Engine) mayDefer(m merge) bool { return m.mayStay && m.child == e.layers.top }

// reviewDue reports whether m is deferred and should be measured again.
func (e *Engine) reviewDue(m merge, first ids.LayerID) bool {
	d := &e.deferral
	return e.mayDefer(m) && m.layer >= first && e.now >= d.after &&
		(d.layer != m.layer || d.blocks <= 0 || e.lowOnSpace()) && !e.parentMerges(m, first)
}

func (e *Engine) lowOnSpace() bool {
	return e.now < e.charges.shortUntil ||
		slices.ContainsFunc(e.replicas, func(r *replica) bool { return r.readable() && r.space.room > wire.RoomNew })
}

// parentMerges reports whether the layer's parent is ready to merge with it. That goes first, since
// it frees the blocks that the layer hides without copying the parent.
func (e *Engine) parentMerges(m merge, first ids.LayerID) bool {
	return slices.ContainsFunc(e.layers.merges, func(p merge) bool { return p.child == m.layer && e.canMerge(p, first) })
}

// chooseDeferral decides whether the layer stays below the top or is released. No blocks move.
func (e *Engine) chooseDeferral(rc *reclaim) {
	layer, top, hidden := rc.sizes[0], rc.sizes[1], rc.sizes[2]
	rc.queue, rc.announced, rc.record = nil, true, pb.KeepLayer_DEFER
	e.deferral = deferral{layer: rc.layer}
	switch first, _ := e.firstMovable(); {
	case e.parentMerges(rc.merge, first):
	case layer > stayRatio*top && layer > hiddenShare*hidden && !e.lowOnSpace():
		e.deferral.blocks, e.deferral.after = 1+int64(layer)/int64(reviewShare*max(e.copies, 1)), e.now+reviewPause
	default:
		rc.record = pb.KeepLayer_RELEASE
	}
	if rc.kept && rc.record == pb.KeepLayer_DEFER {
		e.endReclaim(0)
	}
}
