package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Copies that have lost their standing count again by one command only, of a
// person who has seen what is lost (chunk/volume/recover.go finds it). An attach
// knows no exception.

// mayRecover refuses to compare the copies of a volume that somebody uses. The
// leader sets takeover when it knows the holder's epoch to be over.
func mayRecover(v *pb.Volume, op *pb.Attach) error {
	if v.HolderSession != "" && !v.Maintenance && !op.Takeover {
		return status.Errorf(status.Held, "volume %s is attached on host %s: end its VM, or `cairn volume detach %s --force`, and ask again", v.Name, v.HolderHost, v.Name)
	}
	return nil
}

// checkLeft refuses an attach that could serve nothing, ever: a copy that is out of
// sync catches up from one that is not.
func (a *apply) checkLeft(v *pb.Volume) error {
	if FormatOf(a.kv) < 6 || v.ChunkCount == 0 || len(v.Members) == 0 || slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.InSync }) {
		return nil
	}
	return status.Errorf(status.Corrupt, "no copy of volume %s is in sync any more: `cairn volume recover %s` says what they still have, and makes them count again", v.Name, v.Name)
}

// recoverVolume makes exactly the copies that were compared in sync, and gives
// chunks that have none left a new home.
func (a *apply) recoverVolume(op *pb.RecoverVolume) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Revision != op.Revision {
		return nil, conflict(v, op.Revision)
	}
	if op.Token == "" || len(op.Copies) == 0 || max(len(op.Token), len(op.Who), len(op.Loss)) > maxTextBytes {
		return nil, status.Errorf(status.Invalid, "a recovery of volume %s needs the report that was accepted, and the copies that are to count", v.Name)
	}
	for _, m := range v.Members {
		if m.InSync {
			m.InSync = false
			a.wentOut(m)
		}
	}
	for _, c := range op.Copies {
		s, m := StoreByID(a.kv, c.Store), member(v, c.Store)
		if m == nil || s.GetIncarnation() != c.Incarnation {
			return nil, status.Errorf(status.Conflict, "store %x is not what was compared: ask for a new report", c.Store)
		}
		m.InSync, m.Incarnation, m.Floor, m.OutUnixNs, m.OutClockNs, m.Older, m.Mark = true, c.Incarnation, 0, 0, 0, false, nil
	}
	a.markMembers(v, op.Marks)
	m := &relocator{apply: a, v: v, chunks: map[uint32]*pb.Chunk{}}
	gone := map[uint32][][]byte{}
	for _, h := range op.Homes {
		c := m.chunk(h.Index)
		if c.GetId() != h.Id || len(h.Stores) != 1 || HasOrphan(a.kv, h.Stores[0], v.Id, h.Id) {
			return nil, status.Errorf(status.Conflict, "chunk %d of volume %s cannot be made anew as it was asked for: ask for a new report", h.Index, v.Name)
		}
		for _, f := range c.Filling {
			gone[c.Index] = append(gone[c.Index], f.Store)
		}
		gone[c.Index] = append(gone[c.Index], c.Stores...)
		c.Stores, c.Filling = h.Stores, nil
		m.touch(c)
	}
	counts := func(stores [][]byte) bool {
		return slices.ContainsFunc(stores, func(s []byte) bool { return member(v, s).GetInSync() })
	}
	bad := uint64(0)
	for _, l := range a.layouts(v.Id) {
		if !counts(l.stores) {
			bad += l.chunks
		}
	}
	for _, c := range m.changed {
		if !counts(ChunkAt(a.kv, v.Id, c.Index).Stores) {
			bad--
		}
		if !counts(c.Stores) {
			bad++
		}
	}
	if bad > 0 {
		return nil, status.Errorf(status.Conflict, "%d chunks of volume %s would have no copy that counts: ask for a new report", bad, v.Name)
	}
	for _, c := range m.changed {
		for _, s := range gone[c.Index] {
			if storeAt(c.Stores, s) < 0 {
				m.leave(c, s)
			}
		}
	}
	v.HolderHost, v.HolderSession, v.AttachedUnixNs, v.Moved, v.Maintenance = "", "", 0, false, false
	v.Recovered = &pb.Recovered{UnixNs: a.now, Who: op.Who, Token: op.Token, Loss: op.Loss}
	m.keep()
	a.who = op.Who
	a.event("volume %s: %d copies that were out of sync count again, after report %s: %s", v.Name, len(op.Copies), op.Token, op.Loss)
	return &pb.Result{Volume: v}, nil
}
