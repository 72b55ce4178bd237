package volume

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A store can be put back from an image that is too recent for metadata to recognise it. An
// attach finds the writes that such a store lacks, by their versions. It does not find what
// keeps its version (a merge, a join, a backfill, a repair), and snapshots are read without
// an attach.
//
// So the engine remembers a mark of each replica: the position in the store's log up to
// which the store has said that everything is durable. Every command that relies on the
// replicas' contents carries the marks, and metadata keeps them with the members. A store
// whose log ends before its mark is out of sync: metadata checks that when the store
// registers, and the engine when it seals the store.

// mark is a position in a store's log; run 0: none is known.
type mark struct{ run, lsn uint64 }

func markOf(m *pb.Member) mark { return mark{m.GetMark().GetRun(), m.GetMark().GetLsn()} }

// advance takes the position that a reply tells.
func (r *replica) advance(rep *wire.Reply) {
	if rep.Status == status.OK && r.sealed && (rep.Kind == wire.Flush || rep.Kind == wire.Settle || rep.Kind == wire.Merge) {
		r.mark.lsn = max(r.mark.lsn, rep.Count64)
	}
}

// checkMark compares the reply to a seal with the mark, and says why the store is an older
// copy of itself; "": it is not known to be one. The answer stays until the store joins.
func (r *replica) checkMark(sealed *wire.Reply) string {
	if runs := sealed.Runs(); r.older == "" && r.mark.run != 0 && r.mark.run == runs.Previous && runs.PreviousEnd < r.mark.lsn {
		r.older = fmt.Sprintf("its log was durable up to %d and ended at %d: it is an older copy of itself", r.mark.lsn, runs.PreviousEnd)
	}
	if r.older == "" {
		r.resetMark(sealed)
	}
	return r.older
}

// resetMark takes the mark from the reply to a seal, whatever was known before.
func (r *replica) resetMark(sealed *wire.Reply) {
	r.mark, r.older = mark{sealed.Runs().Current, sealed.Count64}, ""
}

// marks lists the marks of the members, for a command that relies on what they hold.
func (e *Engine) marks() (out []*pb.ReplicaMark) {
	for _, r := range e.replicas {
		if !r.gone && r.mark.run != 0 {
			out = append(out, &pb.ReplicaMark{Store: r.store[:], Run: r.mark.run, Lsn: r.mark.lsn})
		}
	}
	return out
}

// markRepair makes the repair of a replica durable, and then has its mark committed. No
// other command follows a repair.
func (e *Engine) markRepair(r *replica) {
	if r.mark.run == 0 {
		return
	}
	e.call(r, &wire.Request{Kind: wire.Flush, Durable: e.durable}, func(rep *wire.Reply) {
		switch rep.Status {
		case status.OK:
			e.member.marksDue = true
		case status.Unavailable:
		default:
			r.doubt = r.inSync && rep.Status != status.Shutdown
			e.replicaFailed(r, rep)
		}
	})
}
