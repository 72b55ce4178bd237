// This file keeps a resync from overwriting flushed writes that only the joiner has.
//
// The volume lacks such writes if it has gone on from disks that had dropped them, or was recovered without
// the joiner. Clients may have built on that state since, so neither side is right. The joiner has
// diverged, and stays as it is until an operator discards it or recovers from it (recovery_late.go).
//
// Every join checks each range before it copies it. A member that was missing at a power cut or a
// recovery is also examined as a whole before it is sent anything, so that it remains the volume at one
// instant.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// divergedPause is the time until a diverged member is examined again, if metadata has not kept the record.
// It does not before state version 9.
const divergedPause = time.Minute

const divergedWhy = "it has flushed writes that the other replicas lack"

// late is a member's pb.LateReplica.
type late struct {
	epoch       ids.Epoch
	resumedFrom ids.Version
	diverged    ids.Version
	discarded   bool
	recovered   bool
	preserved   bool // its replicas stay when they are rebuilt elsewhere
}

func lateOf(m *pb.Member) late {
	if l := m.Late; l != nil && !m.InSync {
		return late{ids.Epoch(l.Epoch), ids.Version(l.ResumedFrom), ids.Version(l.Diverged), l.Discarded, l.Recovered, m.Preserved}
	}
	return late{}
}

// noteAcceptedLoss finds the members that a recovery has gone on without before state version 9. Metadata cannot keep
// them until a second decision, so they resync. A loss that was found after a power cut is recorded like
// a recovery, but nobody has accepted it, so writes from before a power cut do not count.
func (e *Engine) noteAcceptedLoss(v *pb.Volume) {
	for _, m := range v.Members {
		id, err := ids.StoreIDFromBytes(m.Store)
		if err == nil && m.Late == nil && m.OutUnixNs > 0 && m.OutUnixNs <= v.DataLoss.GetRecoveredUnixNs() {
			e.byStore[id].givenUpFrom = ids.Epoch(max(v.UnflushedLostEpoch, 1))
		}
	}
}

// noteLate applies a member's record of the current revision.
func (e *Engine) noteLate(r *replica, m *pb.Member) {
	l := lateOf(m)
	if jn := r.join; jn != nil && (l.diverged > 0 || l.discarded && jn.phase == joinDiverged) {
		e.abortJoin(r, divergedWhy)
	}
	if l.discarded && !r.late.discarded {
		r.joinAfter, r.foundDiverged = 0, false
	}
	if l.preserved != r.late.preserved {
		e.relocations.rescan = true
	}
	r.late = l
}

// resumesFrom returns the highest version that some sealed replicas have. It is not 0.
func resumesFrom(replicas []*replica) ids.Version {
	v := ids.Version(1)
	for _, r := range replicas {
		v = max(v, r.highest)
	}
	return v
}

// lostChunk reports whether an entry is the poison with which a recovery has filled a chunk that had no
// replica. It says nothing about what was written.
func lostChunk(en wire.Entry) bool {
	return en.Kind == wire.EntryPoison && (en.Version+1).Counter() == 0
}

// flushedUpTo takes a joiner's reply to its seal, and returns the version up to which its writes count as flushed.
// A store learns of a flush up to a second later. After a power cut the others' disks vouch for that second,
// but after a recovery nothing does, unless they have been written in a later epoch.
func (l late) flushedUpTo(sealed *wire.Reply) ids.Version {
	if l.recovered && sealed.Version.Epoch() < l.epoch && sealed.Version.Epoch() >= l.resumedFrom.Epoch() {
		return max(sealed.Durable, sealed.Version)
	}
	return sealed.Durable
}

// lostFlush returns the version of a flushed write that a joiner lists and the volume has lost, or 0. Every
// in-sync replica has confirmed the writes up to the joiner's durable version. Merges move blocks between
// layers but keep the newest, so the source must have that version or a later one in some layer. A later one
// proves nothing if the volume has resumed from below the write.
func (e *Engine) lostFlush(l late, durable ids.Version, joiner, source []wire.Entry) ids.Version {
	if l.discarded {
		return 0
	}
	newest := map[ids.Block]ids.Version{}
	for _, en := range source {
		if !lostChunk(en) {
			newest[en.Block] = max(newest[en.Block], en.Version)
		}
	}
	for _, en := range joiner {
		lacked := en.Kind == wire.EntryData && newest[en.Block] < en.Version
		skipped := en.Version > l.resumedFrom && en.Version.Epoch() < l.epoch && newest[en.Block] != en.Version
		if (lacked || skipped) && en.Version <= durable && (en.Layer == e.layers.top || slices.Contains(e.layers.chain, en.Layer)) {
			return en.Version
		}
	}
	return 0
}

// beginExamination compares the flushed writes of a late joiner with the volume. The joiner does not count as
// sealed meanwhile, so it receives no writes.
func (e *Engine) beginExamination(r *replica, jn *join) {
	jn.phase, jn.from = joinExamine, jn.flushed+1
	e.queueChunks(r, jn)
}

// reportDiverged commits that a join has stopped because its joiner has diverged, and reports whether there is one. A joiner whose writes are
// kept on other members resyncs instead, because the volume needs its replicas too.
func (e *Engine) reportDiverged() bool {
	for _, r := range e.replicas {
		switch jn := r.join; {
		case jn == nil || jn.phase != joinDiverged:
		case e.keptElsewhere(r, jn.flushed):
			e.beginJoin(r)
			if r.join != nil {
				r.join.redundant = true
			}
		default:
			e.change(&pb.MemberChange{Diverged: r.store[:], DivergedAt: uint64(jn.flushed), Floor: uint64(jn.lost)})
			return true
		}
	}
	return false
}

// keptElsewhere reports whether each of r's chunks is on a diverged member that is reachable, and has all
// writes up to r's durable version.
func (e *Engine) keptElsewhere(r *replica, durable ids.Version) bool {
	return !slices.ContainsFunc(e.layoutsInUse(), func(l *layout) bool {
		return l.heldBy(r) && !slices.ContainsFunc(l.replicas, func(o *replica) bool {
			return o != r && o.late.diverged >= durable && !o.lost && l.heldBy(o) && o.late.epoch == r.late.epoch && o.late.epoch > 0
		})
	})
}

// lateCommitted applies a committed change to the members that it has found late or diverged.
func (e *Engine) lateCommitted(ch *pb.MemberChange, excluded []*replica) {
	for _, r := range excluded {
		if ch.ResumedFrom > 0 {
			r.late = late{epoch: e.epoch, resumedFrom: ids.Version(ch.ResumedFrom)}
		}
	}
	if id, err := ids.StoreIDFromBytes(ch.Diverged); err == nil {
		r := e.byStore[id]
		e.abortJoin(r, divergedWhy)
		r.late.diverged, r.late.preserved, r.joinAfter = ids.Version(ch.DivergedAt), true, e.now+divergedPause
		r.foundDiverged = true
	}
}
