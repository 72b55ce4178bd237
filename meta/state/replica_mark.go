package state

import (
	"github.com/cairnstore/cairn/proto/pb"
)

// This file keeps progress marks per replica. A store's own mark (store_mark.go) is up to 12
// seconds old. A command that relies on the contents of replicas, such as the end of a merge,
// resync, move or snapshot, therefore carries newer marks from the volume's writer (package
// chunk/volume). They are stored with the members and affect only this volume, because its writer
// has no authority over a store's other volumes.

// markMembers records marks in a volume's members. The caller stores the volume.
func (a *apply) markMembers(v *pb.Volume, marks []*pb.ReplicaMark) {
	for _, k := range marks {
		m := member(v, k.Store)
		if m == nil || !m.InSync || k.Run == 0 {
			continue
		}
		// A mark from a run other than the store's current one has arrived late. It must not
		// replace a newer one.
		if known := m.Mark; known == nil || known.Run == k.Run && known.Lsn < k.Lsn || known.Run != k.Run && k.Run == MarkOf(a.kv, k.Store).GetRun() {
			m.Mark = &pb.ReplicaMark{Run: k.Run, Lsn: k.Lsn}
		}
	}
}

// checkReplicaMarks takes a registering store out of sync in each volume whose mark its log
// does not reach, even where it was the last replica.
func (a *apply) checkReplicaMarks(op *pb.RegisterStore) {
	runs := op.Runs
	if runs.GetEnd() == 0 {
		return
	}
	for _, id := range usersOf(a.kv, op.Store.Id) {
		v := VolumeByID(a.kv, id)
		m := member(v, op.Store.Id)
		if k := m.GetMark(); k == nil || !m.InSync || k.Run != runs.Last || k.Lsn <= runs.End {
			continue
		}
		m.InSync, m.Older, m.Mark = false, true, nil
		a.markOutOfSync(v, m)
		v.Revision++
		put(a.kv, key(tVolume, id), v)
		a.event("volume %s: store %x was restored from an older copy and lacks acknowledged writes: its replica is out of sync", v.Name, m.Store[:4])
	}
}
