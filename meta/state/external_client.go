package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file supports external clients. A client on a machine that is not a host opens a volume
// through one gateway, and fails over to another when that gateway is lost. Two rules make this
// fast and safe:
//
//   - The next attach names the client's last epoch. A late attach from a gateway that the client
//     has abandoned therefore finds a newer epoch and is refused.
//   - The client's gateways serve reads by confirmation (docs/dev/protocol.md), so there is no
//     lease of the lost gateway to wait for.

// follows reports whether an attach is an external client's failover to its next gateway. It
// returns an error if the client has lost the volume or already has it in a newer epoch.
func (a *apply) follows(v *pb.Volume, op *pb.Attach) (bool, error) {
	if op.AfterEpoch == 0 {
		return false, nil
	}
	switch {
	case op.Client == "" || v.HolderSession == "" || v.Client != op.Client:
		return false, status.Errorf(status.Fenced, "volume %s was taken away from %s: it is detached, or attached for another client", v.Name, op.Client)
	case v.Epoch != op.AfterEpoch:
		return false, status.Errorf(status.Conflict, "volume %s is in epoch %d on host %s, no longer in epoch %d: reload the volume and retry", v.Name, v.Epoch, v.HolderHost, op.AfterEpoch)
	}
	return true, nil
}

// openedFor records the client of an attach. It must run before the new holder is recorded, because
// a restarted process on the same host keeps serving the same client. A volume without chunks has
// no replica that could confirm a read, so its first epoch begins with a lease.
func (a *apply) openedFor(v *pb.Volume, op *pb.Attach) {
	if FormatOf(a.kv) < 6 {
		return
	}
	if op.Client != "" || v.HolderHost != op.Host || op.Borrow || op.Maintenance {
		v.Client = op.Client
	}
	v.Unleased = v.Client != "" && a.hasChunk(v)
}

// hasChunk reports whether a volume has a chunk below its end.
func (a *apply) hasChunk(v *pb.Volume) bool {
	first := all[pb.Chunk](a.kv, key(tChunk, v.Id), nil, 1)
	return len(first) > 0 && uint64(first[0].Index)*v.ChunkBytes < v.SizeBytes
}
