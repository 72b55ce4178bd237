// This file compares the replicas of a chunk by their summaries.
//
// A replica can be deficient in two ways. One that stopped receiving writes has an older newest
// version. One that was still being copied has the newest writes, but fewer entries. A store logs its
// durable version lazily, so the last flushed writes are usually above it, and the stores of a volume
// may differ by the flushes of a second or two.

package survey

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// replica summarises one store's data for a chunk, in the layers that still exist.
type replica struct {
	store   *Store
	entries uint64
	// unmerged is entries without the layers that some replica has finished merging. A merge drops
	// overwritten entries, so entries favours a replica that missed it, and unmerged one that did not.
	unmerged uint64
	// deleted holds the newest version in each deleted layer that unmerged counts. A merge downward
	// overwrites entries there, so a replica that missed it may differ in no other number.
	deleted []ids.Version
	digest  uint64
	newest  ids.Version
	layers  []*pb.LayerSurvey

	// Set where the blocks were compared (blocks.go).
	lacks      map[*replica]lack
	incomplete bool
}

// durable returns the durable version of the replica's store.
func (r *replica) durable() ids.Version { return ids.Version(r.store.Has.GetDurable()) }

// lastEpoch returns the last epoch in which the replica's store is known to have taken part.
func (r *replica) lastEpoch() ids.Epoch { return max(r.durable(), r.newest).Epoch() }

// mostCompleteFirst orders replicas by their number of entries and, where that does not decide, by
// their newest version.
func mostCompleteFirst(a, b *replica) int {
	entries, unmerged, newest := cmp.Compare(b.entries, a.entries), cmp.Compare(b.unmerged, a.unmerged), cmp.Compare(b.newest, a.newest)
	if unmerged == 0 { // any further entries are ones that a merge drops
		return cmp.Or(newest, slices.Compare(b.deleted, a.deleted), entries)
	}
	return cmp.Or(entries+unmerged, newest, unmerged)
}

// outdatedBy reports whether o shows that r has missed writes, or holds some that were rolled back.
func (r *replica) outdatedBy(o *replica) bool {
	missedFlush := o.durable() > r.durable()
	switch {
	case r.digest == o.digest:
		return false
	case r.incomplete != o.incomplete && r.lacks != nil && o.lacks != nil:
		return r.incomplete
	case o.newest > r.newest:
		return missedFlush || o.newest <= o.durable() || o.newest.Epoch() > r.lastEpoch()
	case o.newest < r.newest && r.newest <= r.durable():
		return false
	case o.newest == r.newest && missedFlush && o.newest > r.durable() && o.entries >= r.entries: // r was being resynced
		return true
	case o.newest == r.newest && o.newest.Epoch() > r.durable().Epoch() && o.newest.Epoch() <= o.durable().Epoch():
		return true // the same, after an earlier epoch left r with writes that were rolled back
	}
	// A later epoch went on without r. An attach alone, which may have reached only o, does not show that.
	return o.durable().Epoch() > r.lastEpoch() && (o.durable().Counter() > 0 || o.newest > r.durable())
}

// reconcilableWith reports whether r may stay in sync beside best, the most complete replica, because
// an attach or the comparison of replicas removes their differences. That does not hold if r may have
// left the chunk map earlier, or may be an unfinished copy.
func (r *replica) reconcilableWith(best *replica) bool {
	return r.digest == best.digest || r.divergesFrom(best) ||
		r.entries == best.entries && slices.Equal(r.deleted, best.deleted) && (r.newest == best.newest || r.newest > r.durable())
}

// divergesFrom reports whether each of the two may have flushed writes that the other lacks. best has
// the newest write, but it may have been resyncing, since r's store has seen a later flush.
func (r *replica) divergesFrom(best *replica) bool {
	return r.durable() > best.durable() && r.newest > best.durable() && r.newest < best.newest
}
