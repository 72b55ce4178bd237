// This file recovers a volume from its diverged replicas (late_replica.go), in one of two ways.
//
// If they are ahead of all that the volume had when it went on, and have every chunk, the volume reverts to
// them. That is a state that has existed. Only they take part, so the other side is untouched until the commit,
// after which it resyncs. Otherwise they take part like any replica, and the newest version of each block wins.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

func (r *replica) diverged() bool { return r.late.diverged > 0 }

// undecided reports whether r may have flushed writes that the in-sync replicas lack, and that nobody has given up.
func (r *replica) undecided() bool { return r.diverged() || r.late.epoch > 0 }

// ahead reports whether r has flushed writes above all that the volume has resumed from.
func (r *replica) ahead() bool {
	return r.diverged() && r.late.epoch > 0 && r.late.diverged > r.late.resumedFrom && max(r.durable, r.highest) >= r.late.diverged
}

// unchanged reports whether r has neither lost data nor received any since it was last in sync.
func (rc *recovery) unchanged(r *replica) bool {
	return r.highest.Epoch() < r.late.epoch && slices.ContainsFunc(rc.members, func(m *pb.Member) bool {
		return string(m.Store) == string(r.store[:]) && ids.Incarnation(m.Incarnation) == r.incarnation && !m.Older
	})
}

// divergedReached returns an error if a diverged member is unreachable and has not been given up.
func (e *Engine) divergedReached() error {
	for _, r := range e.replicas {
		if r.diverged() && !r.sealed && !slices.Contains(e.recovery.Without, r.store) {
			return status.Errorf(status.Held, "store %s on host %s has a diverged replica but is unreachable; start that host, "+
				"or pass --without %[1]s if the store is permanently lost", r.store.Short(), r.host)
		}
	}
	return nil
}

// chooseRevert limits the recovery to the diverged replicas, if they can replace the volume. It does not
// if the other side needs the recovery too, because there would then be no way to keep that side's writes.
func (e *Engine) chooseRevert() {
	rc := e.recovery
	ahead := slices.DeleteFunc(slices.Clone(rc.copies), func(r *replica) bool { return !r.ahead() || !rc.unchanged(r) })
	if len(ahead) == 0 || slices.ContainsFunc(ahead, func(r *replica) bool { return r.late.epoch != ahead[0].late.epoch }) ||
		slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool { return !l.trusted() || !slices.ContainsFunc(ahead, l.heldBy) }) {
		return
	}
	rc.reverts, rc.copies = true, ahead
}

// foundAgain reports whether a late replica knows the state of a block that an earlier recovery has given up.
func foundAgain(who []*replica, lists []map[place]wire.Entry, p place) bool {
	for i, r := range who {
		if en, ok := lists[i][p]; !lostChunk(en) && (r.ahead() || r.undecided() && ok && en.Version <= max(r.durable, r.late.diverged)) {
			return true
		}
	}
	return false
}

// headerDiverged reports whether both sides have changed the encryption header. Neither version then has the keys
// of all blocks.
func headerDiverged(who []*replica, lists []map[place]wire.Entry) bool {
	var theirs, ours bool
	for i, l := range lists {
		for _, en := range l {
			for _, r := range who {
				theirs = theirs || r.diverged() && r == who[i] && en.Version > r.late.resumedFrom && en.Version.Epoch() < r.late.epoch
				ours = ours || r.diverged() && en.Version.Epoch() >= r.late.epoch && !lostChunk(en)
			}
		}
	}
	return theirs && ours
}

// divergedLoss says what becomes of the two sides, or returns "" if no diverged replica takes part.
func (rc *recovery) divergedLoss(replicas []*replica) string {
	if !slices.ContainsFunc(rc.copies, (*replica).diverged) {
		return ""
	}
	since := slices.ContainsFunc(replicas, func(o *replica) bool {
		return o.inSync && !o.sealed || slices.ContainsFunc(rc.copies, func(r *replica) bool { return r.diverged() && o.highest.Epoch() >= r.late.epoch })
	})
	switch {
	case !since:
		return "the flushed writes of the diverged replicas come back, and nothing was written since the volume went on without them"
	case rc.reverts:
		return "the volume reverts to its diverged replicas: everything written since it went on without them is lost"
	}
	return "the flushed writes of the diverged replicas come back, except in blocks that were written since, so the volume is a mix of both sides"
}
