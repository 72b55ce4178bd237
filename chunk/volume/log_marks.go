package volume

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file detects stores that were rolled back. A store can be restored from an image too recent
// for metadata to recognize. An attach finds the writes that such a store lacks by their versions.
// It cannot find changes that preserve versions (a merge, join, backfill or repair), and snapshots
// are read without an attach.
//
// The engine therefore keeps a mark for each replica: the position in the store's log up to which
// the store has reported everything durable. Every command that relies on the replicas' contents
// carries the marks, and metadata stores them with the members. A store whose log ends before its
// mark is out of sync. Metadata checks this when the store registers, and the engine checks it when
// it seals the store.

// mark is a position in a store's log. A run of 0 means unknown.
type mark struct{ run, lsn uint64 }

func markOf(m *pb.Member) mark { return mark{m.GetMark().GetRun(), m.GetMark().GetLsn()} }

// advance notes the log position in a reply.
func (r *replica) advance(rep *wire.Reply) {
	if rep.Status == status.NotFound {
		r.lastDrop = max(r.lastDrop, uint64(rep.Version))
	}
	if rep.Status == status.OK && r.sealed && (isDurableWrite(rep) || rep.Kind == wire.Flush || rep.Kind == wire.Settle || rep.Kind == wire.Merge || rep.Kind == wire.MergeDown) {
		r.mark.lsn = max(r.mark.lsn, rep.Count64)
	}
}

// checkMark compares a seal reply with the mark. It returns the reason why the store must have been
// rolled back, or "" if there is no sign of that. The result persists until the store joins.
func (r *replica) checkMark(sealed *wire.Reply) string {
	if runs := sealed.Runs(); r.rolledBack == "" && r.mark.run != 0 && r.mark.run == runs.Previous && runs.PreviousEnd < r.mark.lsn {
		r.rolledBack = fmt.Sprintf("the store's log was durable up to %d but ended at %d: the store was rolled back to an older state", r.mark.lsn, runs.PreviousEnd)
	}
	if r.rolledBack == "" {
		r.resetMark(sealed)
	}
	return r.rolledBack
}

// resetMark sets the mark from a seal reply, regardless of its previous value.
func (r *replica) resetMark(sealed *wire.Reply) {
	r.mark, r.lastDrop, r.rolledBack = mark{sealed.Runs().Current, sealed.Count64}, 0, ""
}

// marks returns the members' marks, for a command that relies on their contents.
func (e *Engine) marks() (out []*pb.ReplicaMark) {
	for _, r := range e.replicas {
		if !r.gone && r.mark.run != 0 {
			out = append(out, &pb.ReplicaMark{Store: r.store[:], Run: r.mark.run, Lsn: r.mark.lsn})
		}
	}
	return out
}

// markRepair flushes a repaired replica and then has its mark committed. This needs a commit of its
// own because no other command follows a repair.
func (e *Engine) markRepair(r *replica) {
	if r.mark.run == 0 {
		return
	}
	e.call(r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, func(rep *wire.Reply) {
		if rep.Status == status.OK {
			e.member.marksDue = true
		} else {
			e.flushFailed(r, rep)
		}
	})
}
