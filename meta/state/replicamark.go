package state

import (
	"github.com/cairnstore/cairn/proto/pb"
)

// A store's own mark (mark.go) is up to 12 seconds old. A command that relies on what
// replicas hold, such as the end of a merge, a join, a move or a snapshot, brings newer
// marks from the volume's writer (chunk/volume/mark.go). They are kept with the members and
// affect this volume only: its writer has no say over a store's other volumes.

// replicaMarkFormat is the state version from which on members have marks.
const replicaMarkFormat = 7

// markMembers keeps marks with the members of a volume; the caller stores the volume.
func (a *apply) markMembers(v *pb.Volume, marks []*pb.ReplicaMark) {
	if FormatOf(a.kv) < replicaMarkFormat {
		return
	}
	for _, k := range marks {
		m := member(v, k.Store)
		if m == nil || !m.InSync || k.Run == 0 {
			continue
		}
		// A mark of another run than the store's present one has come late. It must not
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
		a.wentOut(m)
		v.Revision++
		put(a.kv, key(tVolume, id), v)
		a.event("volume %s: store %x is an older copy of itself and lacks data that it had acknowledged: its replica is out of sync", v.Name, m.Store[:4])
	}
}
