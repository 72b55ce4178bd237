// This file records accepted data losses. A recovery, or a survey or move that gives up data, may
// change frozen layers. An affected snapshot is then not a valid base for a backup or diff, and its
// clones have changed too. The record stays when the volume is trusted.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// dataLossFormat is the first state version that stores Volume.data_loss and Store.loss_accepted.
const dataLossFormat = 8

// LossAffects reports whether an accepted loss may have changed the snapshot l of v.
func LossAffects(v *pb.Volume, l *pb.Layer) bool {
	if v.DataLoss == nil && v.Recovered != nil { // a leader of an earlier release derives no loss
		return l.CreatedUnixNs <= v.Recovered.UnixNs
	}
	return l.Id < v.DataLoss.GetBelowLayer()
}

// Restores returns how many restores of the metadata a volume has been through. Each one forgets the
// losses that were accepted after its backup.
func Restores(v *pb.Volume) uint64 { return v.Revision / idGap }

// recordLoss marks a volume, its clones, and all their snapshots. The caller stores v.
func (a *apply) recordLoss(v *pb.Volume) { a.markLoss(v, false) }

// recordRecovery is recordLoss for a loss that changes data without a read error, so that clients must be told.
func (a *apply) recordRecovery(v *pb.Volume) {
	if forcedRecovery(v) != 0 {
		a.beginHistory(v)
	}
	if a.markLoss(v, true); FormatOf(a.kv) >= dataLossFormat {
		v.DataLoss.RecoveredUnixNs = a.now
	}
}

func (a *apply) markLoss(v *pb.Volume, recovered bool) {
	if FormatOf(a.kv) < dataLossFormat {
		return
	}
	v.DataLoss = &pb.DataLoss{UnixNs: a.now, BelowLayer: v.Top,
		RecoveredUnixNs: v.DataLoss.GetRecoveredUnixNs(), ParentRecoveredEpoch: v.DataLoss.GetParentRecoveredEpoch()}
	for _, c := range cloneVolumes(a.kv, v) {
		if a.markLoss(c, recovered); recovered {
			c.DataLoss.ParentRecoveredEpoch = c.Epoch
		}
		put(a.kv, key(tVolume, c.Id), c)
	}
}

// isNewLoss takes the version of a flushed write that only a returning member has, or 0. It reports whether
// a power cut explains that, and no loss has been recorded since the members went out of sync.
func isNewLoss(v *pb.Volume, flushed uint64) bool {
	return flushed > 0 && uint32(ids.Version(flushed).Epoch()) < v.UnflushedLostEpoch &&
		slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return !m.InSync && m.OutUnixNs > v.DataLoss.GetUnixNs() })
}

// recordLostFlush records that an attach has gone on from replicas that lacked flushed writes. That amounts
// to a recovery, and raises the same warning. The caller stores v.
func (a *apply) recordLostFlush(v *pb.Volume) {
	const loss = "flushed writes were lost: the volume resumed from disks that ignore flushes or were restored from an image; check their write caches"
	v.Recovered = &pb.Recovered{UnixNs: a.now, Who: "an attach after a power cut", Token: lostFlushToken, Loss: loss}
	a.recordRecovery(v)
	a.event("volume %s: %s", v.Name, loss)
}

// recordSurveyedLoss records the loss of a restored volume that is being opened. A clone that was
// marked while it was closed did not yet have the snapshots that its survey has found.
func (a *apply) recordSurveyedLoss(v *pb.Volume, accepted bool) {
	if accepted {
		a.recordLoss(v)
	} else if v.DataLoss.GetUnixNs() > v.RestoredUnixNs {
		v.DataLoss.BelowLayer = v.Top
	}
}

// inheritedLoss returns the loss of a new clone of the snapshot l of v, or nil.
func inheritedLoss(v *pb.Volume, l *pb.Layer) *pb.DataLoss {
	if l.Id >= v.DataLoss.GetBelowLayer() {
		return nil
	}
	return &pb.DataLoss{UnixNs: v.DataLoss.UnixNs}
}

// derivedLoss returns the loss that follows from the recoveries of a volume and its ancestors that
// have not been trusted yet, or nil. Earlier state versions record nothing else.
func derivedLoss(kv KV, v *pb.Volume) *pb.DataLoss {
	at := v.GetRecovered().GetUnixNs()
	if o := v.GetOrigin(); o != nil {
		if parent := derivedLoss(kv, VolumeByID(kv, o.VolumeId)); o.Layer < parent.GetBelowLayer() {
			at = max(at, parent.UnixNs)
		}
	}
	if at == 0 {
		return nil
	}
	loss := &pb.DataLoss{UnixNs: at, Derived: true}
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.CreatedUnixNs <= at {
			loss.BelowLayer = max(loss.BelowLayer, l.Id+1)
		}
	}
	return loss
}

// dropEarlyAcceptance clears Store.loss_accepted where a host's registration has stored it.
func (a *apply) dropEarlyAcceptance() {
	for _, s := range Stores(a.kv) {
		if s.LossAccepted {
			s.LossAccepted = false
			a.setStore(s.Id, s)
		}
	}
}

// storeDerivedLosses is the migration to dataLossFormat.
func (a *apply) storeDerivedLosses() {
	for _, v := range volumesThat(a.kv, func(v *pb.Volume) bool { return v.Recovered != nil || v.Origin != nil }) {
		if v.DataLoss = derivedLoss(a.kv, v); v.DataLoss != nil {
			v.DataLoss.Derived = false
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
}
