// This file protects the replicas that were missing when their volume went on after a power cut or a
// recovery. Such a replica has diverged if it has flushed writes that the others lack, which its
// volume's writer finds out when it returns (package chunk/volume). Then only an operator can say
// which side counts.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Diverged reports whether a member has flushed writes that the volume lacks, and awaits a decision.
func Diverged(m *pb.Member) bool { return !m.GetInSync() && m.GetLate().GetDiverged() > 0 }

// Awaited reports whether a member is out of sync and may turn out to have diverged, with nothing to say otherwise
// but a single disk or outdated replicas.
func Awaited(m *pb.Member) bool { return !m.GetInSync() && m.GetLate().GetAwaited() && !Diverged(m) }

// preserved reports whether a member's replicas must stay even when they have been rebuilt elsewhere. A
// drain gives up one that has not returned, but a diverged one needs an accepted loss.
func preserved(kv KV, m *pb.Member) bool {
	if !Diverged(m) && !Awaited(m) {
		return false
	}
	s := StoreByID(kv, m.Store)
	if Diverged(m) {
		return !(s.GetRetired() && s.GetLossAccepted())
	}
	return !draining(s, HostByName(kv, s.GetHost()))
}

// noteLate records that an attach goes on without the members that a change has excluded.
func (a *apply) noteLate(v *pb.Volume, ch *pb.MemberChange) {
	if ch.ResumedFrom == 0 {
		return
	}
	for _, id := range ch.Exclude {
		alone := slices.ContainsFunc(a.layouts(v.Id), func(l layout) bool {
			others := slices.DeleteFunc(slices.Clone(l.stores), func(s []byte) bool { return !member(v, s).GetInSync() })
			return len(others) == 1 && storeAt(l.stores, id) >= 0
		})
		if m := member(v, id); m.Late == nil {
			m.Late = &pb.LateReplica{Epoch: v.Epoch, ResumedFrom: ch.ResumedFrom, Awaited: alone}
		}
	}
}

// noteRecovery records what a recovery means for the members that had no part in it.
func noteRecovery(v *pb.Volume, op *pb.RecoverVolume) {
	for _, m := range v.Members {
		switch {
		case m.InSync:
			m.Late = nil
		case op.Reverts:
			m.Late = &pb.LateReplica{Discarded: true}
		case op.ResumedFrom == 0:
		case m.Late == nil || m.Late.Discarded:
			m.Late = &pb.LateReplica{Epoch: v.Epoch, ResumedFrom: op.ResumedFrom, Awaited: true, Recovered: true}
		default:
			m.Late.Awaited = true
		}
	}
}

// keepDiverged records that a member has diverged.
func (a *apply) keepDiverged(v *pb.Volume, ch *pb.MemberChange) error {
	m := member(v, ch.Diverged)
	if m == nil || m.InSync || m.Late.GetDiscarded() || ch.DivergedAt == 0 {
		return status.Errorf(status.Conflict, "store %x is not awaiting a resync of volume %s", ch.Diverged, v.Name)
	}
	if m.Late == nil {
		m.Late = &pb.LateReplica{}
	}
	m.Late.Diverged = ch.DivergedAt
	a.event("volume %s: store %x on host %s has flushed writes that the other replicas lack, and is kept out of sync: `cairn status` shows your choices", v.Name, m.Store[:4], m.Host)
	return nil
}

// discardDiverged decides for the in-sync replicas. That also applies to the members that have not
// returned, since theirs is the same lost history.
func (a *apply) discardDiverged(op *pb.DiscardDiverged) (*pb.Result, error) {
	v := VolumeByID(a.kv, op.VolumeId)
	if v == nil {
		return nil, status.Errorf(status.NotFound, "there is no volume with id %d", op.VolumeId)
	}
	if !slices.ContainsFunc(v.Members, Diverged) {
		return nil, status.Errorf(status.Conflict, "volume %s has no diverged replica: there is nothing to discard", v.Name)
	}
	if a.checkCopies(v) != nil {
		return nil, status.Errorf(status.Conflict, "volume %s has chunks without an in-sync replica, and may need its diverged ones: run `cairn volume recover %[1]s`", v.Name)
	}
	for _, m := range v.Members {
		if !m.InSync {
			m.Late = &pb.LateReplica{Discarded: true}
		}
	}
	v.Revision++
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s: the flushed writes that only its diverged replicas have were discarded", v.Name)
	return &pb.Result{Volume: v}, nil
}
