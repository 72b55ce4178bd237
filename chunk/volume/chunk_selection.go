// This file asks the stores which chunks a merge or a join has to visit.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// listChunks adds the chunks that match a Chunks request on r to found, and calls then with the last reply.
func (e *Engine) listChunks(r *replica, q wire.Request, found map[ids.ChunkID]bool, then func(*wire.Reply)) {
	next := q
	e.call(r, &q, func(rep *wire.Reply) {
		for _, id := range rep.Digests {
			found[ids.ChunkID(id)] = true
		}
		if rep.Status != status.OK || rep.Flags&wire.FlagMore == 0 {
			then(rep)
			return
		}
		next.Limit = ids.Version(rep.Count64)
		e.listChunks(r, next, found, then)
	})
}

// selectMergeChunks starts a merge on the chunks in which any member has entries of the source layer, and on
// all chunks of those that cannot be asked. That layer takes no writes, so the list stays complete.
//
// Each member is flushed after its answer, which also advances its mark. An interrupted merge may have
// emptied a chunk without making that durable, and a power loss would put the blocks back into a
// layer that is gone.
func (e *Engine) selectMergeChunks(rc *reclaim) {
	found := map[ids.ChunkID]bool{}
	asked := slices.DeleteFunc(slices.Clone(e.replicas), func(r *replica) bool { return !r.readable() })
	unknown := func(r *replica) bool { return r.inSync && !slices.Contains(asked, r) }
	live := func() bool { return e.reclaim == rc }
	answered := func() {
		if rc.active--; rc.active == 0 {
			rc.queue = slices.DeleteFunc(rc.queue, func(c *chunk) bool { return !found[c.id] && !slices.ContainsFunc(c.replicas, unknown) })
			rc.announced = true
			e.mergeChunks()
		}
	}
	rc.active, rc.announced = len(asked), len(asked) == 0
	for _, r := range asked {
		e.listChunks(r, wire.Request{Kind: wire.Chunks, Layer: rc.source()}, found, func(rep *wire.Reply) {
			switch {
			case !live():
			case rep.Status != status.OK:
				e.reclaimFailed(r, rep)
			default:
				e.send(r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, slot{noDisk: true, on: func(rep *wire.Reply) { // it has just synced
					if rep.Status != status.OK {
						e.flushFailed(r, rep)
					}
					if live() && rep.Status != status.OK {
						e.endReclaim(reclaimRetry)
					} else if live() {
						answered()
					}
				}})
			}
		})
	}
}
