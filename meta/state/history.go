// This file identifies the contents of volumes and snapshots for their clients.

package state

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const historyFormat = 9

// beginHistory notes that v does not continue what its clients have written. Layer IDs keep growing across
// a restore of the metadata, which a counter alone would not.
func (a *apply) beginHistory(v *pb.Volume) {
	if FormatOf(a.kv) >= historyFormat {
		v.History = max(v.History+1, v.Top)
	}
}

// lostFlushToken is the token of a recovery that no operator has asked for.
const lostFlushToken = "none"

// forcedRecovery returns the time of an operator's recovery that is not trusted yet, or 0. A lost flush does
// not count: it is recorded late, when the volume may have clients that began after the loss.
func forcedRecovery(v *pb.Volume) int64 {
	if v.GetRecovered().GetToken() == lostFlushToken {
		return 0
	}
	return v.GetRecovered().GetUnixNs()
}

// BindingOf returns the binding of a client that opens v now or, unless it is "", that snapshot of v.
// It is the zero value if there is no such snapshot.
func BindingOf(v *pb.Volume, snapshotName string) ids.Binding {
	if snapshotName == "" {
		return ids.Binding{Volume: ids.VolumeID(v.Id), CreatedUnixNs: v.CreatedUnixNs, History: v.History, Epoch: ids.Epoch(v.Epoch),
			RecoveredUnixNs: forcedRecovery(v)}
	}
	if l := snapshot(v, snapshotName); l != nil {
		return ids.Binding{Volume: ids.VolumeID(v.Id), CreatedUnixNs: l.CreatedUnixNs}
	}
	return ids.Binding{}
}
