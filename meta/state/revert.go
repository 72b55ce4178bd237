// This file notices that the metadata has gone back in time, as when its machines return to snapshots and the
// data disks do not. A store reports what it has seen when it registers, which is before it serves or deletes
// anything. If that is more than the metadata knows, the state becomes that of a restored backup (restore.go).

package state

import (
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

const (
	keptPurges = 1024    // at most; see notePurge
	maxEra     = 1 << 63 // no clock shows that time
)

// registerStoreThatKnows registers a store, and first closes the volumes if the store proves a revert.
func (a *apply) registerStoreThatKnows(op *pb.RegisterStore) (res *pb.Result, err error) {
	lostEras, proven := a.provesRevert(op.GetKnows())
	if !proven || len(op.GetStore().GetId()) != 16 {
		return a.registerStore(op)
	}
	err = a.atomically(func(a *apply) (err error) {
		a.event("the metadata has gone back in time, as after reverting its machines to snapshots: store %x on host %s knows a later state; "+
			"start all hosts, then run `cairn volume trust --all`", op.Store.Id[:4], op.Store.Host)
		a.closeAfterRevert(lostEras, op.Knows.LastChunk)
		res, err = a.registerStore(op)
		return err
	})
	return res, err
}

// provesRevert also returns the eras in which the store knows a moment that the metadata lacks. The IDs cover
// what no record shows yet: hosts do not record each new chunk.
func (a *apply) provesRevert(k *pb.StoreKnowledge) (lostEras []uint64, proven bool) {
	if k == nil {
		return nil, false
	}
	e := ErasOf(a.kv)
	for _, m := range k.Moments {
		if e != nil && m.Era >= e.Settled && m.Era < maxEra && MomentLost(e, m) {
			lostEras = append(lostEras, m.Era)
		}
	}
	unborn := func(counter string, id uint64) bool { // a more distant ID is from another restore of the same backup
		given := u64(a.kv.Get(key(tMeta, counter)))
		return id > given && id-given <= idGap
	}
	return lostEras, len(lostEras) > 0 || unborn("volume", k.LastVolume) || unborn("chunk", k.LastChunk) || idRanges(a.kv, "skipped").has(k.LastChunk)
}

// closeAfterRevert does to the running state what a restore does to a backup. Sessions stay, because their clients still run.
func (a *apply) closeAfterRevert(lostEras []uint64, lastChunk uint64) {
	fork := a.lastCommonEra(lostEras, lastChunk)
	var volumes []uint64
	a.kv.Scan(key(tVolume), nil, func(k, _ []byte) bool {
		volumes = append(volumes, u64(k[1:]))
		return true
	})
	for _, id := range volumes {
		v := VolumeByID(a.kv, id)
		leased := v.Moved || v.HolderSession != ""
		closeVolume(v, max(a.now, 1))
		clearHolder(v)
		v.Moved = leased
		put(a.kv, key(tVolume, id), v)
	}
	for _, s := range Stores(a.kv) {
		a.kv.Delete(key(tMark, s.Id))
	}
	for _, t := range Tokens(a.kv) {
		a.kv.Delete(key(tToken, t.SecretSha256))
	}
	for _, name := range slices.Sorted(maps.Keys(gap)) {
		if k := key(tMeta, name); name != "event" { // readers of the event log still run
			a.kv.Set(k, put64(u64(a.kv.Get(k))+gap[name]))
		}
	}
	// The IDs since the fork may have been given out twice, and a volume that was purged since may have been undeleted.
	a.markLost(fork.LastVolume, u64(a.kv.Get(key(tMeta, "volume"))))
	for _, id := range a.purgedAfter(fork.Id) {
		a.markLost(id-1, id)
	}
	a.doubtClients(ClientsLost)
	beginEra(a.kv, a.cmd, slices.Max(append(lostEras, 0)))
	a.kv.Set(restoredKey, put64(0))
	a.beginRestored(max(a.cmd.LeaderRun^uint64(a.told), 1))
}

// lastCommonEra returns the era in which the snapshot was taken, or an earlier one.
func (a *apply) lastCommonEra(lostEras []uint64, lastChunk uint64) *pb.Era {
	eras := ErasOf(a.kv).GetEras()
	if len(eras) == 0 {
		return &pb.Era{LastVolume: u64(a.kv.Get(key(tMeta, "volume")))}
	}
	since := 1 // the eras that have begun after it
	for _, skipped := range idRanges(a.kv, "skipped") {
		if lastChunk > 0 && skipped[0] > lastChunk {
			since++
		}
	}
	for i, e := range slices.Backward(eras) {
		if len(lostEras) > 0 && e.Id <= slices.Min(lostEras) || len(lostEras) == 0 && i <= max(len(eras)-1-since, 0) {
			return e
		}
	}
	return &pb.Era{} // the snapshot is from before the first era
}

// notePurge remembers the era in which a volume was removed, until another volume takes its slot.
func notePurge(kv KV, id uint64) {
	if now := Now(kv); now != nil && FormatOf(kv) >= RevertFormat {
		kv.Set(key(tMeta, "purged", id%keptPurges), append(put64(now.Era), put64(id)...))
	}
}

func (a *apply) purgedAfter(era uint64) (volumes []uint64) {
	a.kv.Scan(key(tMeta, "purged"), nil, func(_, v []byte) bool {
		if u64(v) > era {
			volumes = append(volumes, u64(v[8:]))
		}
		return true
	})
	return volumes
}
