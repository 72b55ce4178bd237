package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file recovers volumes that have no in-sync replica. Out-of-sync replicas become
// authoritative again only through RecoverVolume, after an administrator has seen the report of
// what is lost (package chunk/volume produces it). An attach never makes that exception.

// mayRecover refuses to compare the replicas of a volume that is in use. The leader sets Takeover
// when it knows that the holder's epoch has ended.
func mayRecover(v *pb.Volume, op *pb.Attach) error {
	if v.HolderSession != "" && !v.Maintenance && !op.Takeover {
		return status.Errorf(status.Held, "volume %s is attached on host %s: stop its VM or run `cairn volume detach %s --force`, then retry", v.Name, v.HolderHost, v.Name)
	}
	return nil
}

// checkAnyInSync refuses an attach that could never serve a request, because an out-of-sync replica
// can resync only from an in-sync one.
func (a *apply) checkAnyInSync(v *pb.Volume) error {
	if FormatOf(a.kv) < 6 || v.ChunkCount == 0 || len(v.Members) == 0 || slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return m.InSync }) {
		return nil
	}
	return status.Errorf(status.Corrupt, "volume %s has no in-sync replica: `cairn volume recover %s` reports what data the replicas still have and recovers it", v.Name, v.Name)
}

// recoverVolume marks exactly the compared replicas as in sync, and assigns a new store to chunks
// that have no replica left.
func (a *apply) recoverVolume(op *pb.RecoverVolume) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Revision != op.Revision {
		return nil, conflict(v, op.Revision)
	}
	if op.Token == "" || len(op.Copies) == 0 || max(len(op.Token), len(op.Who), len(op.Loss)) > maxTextBytes {
		return nil, status.Errorf(status.Invalid, "recovering volume %s requires the accepted report and the replicas to use", v.Name)
	}
	for _, m := range v.Members {
		if m.InSync {
			m.InSync = false
			a.markOutOfSync(v, m)
		}
	}
	for _, c := range op.Copies {
		s, m := StoreByID(a.kv, c.Store), member(v, c.Store)
		if m == nil || s.GetIncarnation() != c.Incarnation {
			return nil, status.Errorf(status.Conflict, "store %x has changed since the comparison: request a new report", c.Store)
		}
		m.InSync, m.Incarnation, m.Floor, m.OutUnixNs, m.OutClockNs, m.Older, m.Mark, m.MergeFrom = true, c.Incarnation, 0, 0, 0, false, nil, 0
	}
	a.markMembers(v, op.Marks)
	noteRecovery(v, op)
	m := &relocator{apply: a, v: v, chunks: map[uint32]*pb.Chunk{}}
	gone := map[uint32][][]byte{}
	for _, h := range op.Homes {
		c := m.chunk(h.Index)
		if c.GetId() != h.Id || len(h.Stores) != 1 || HasOrphan(a.kv, h.Stores[0], v.Id, h.Id) {
			return nil, status.Errorf(status.Conflict, "chunk %d of volume %s cannot be recreated as requested: request a new report", h.Index, v.Name)
		}
		for _, f := range c.Filling {
			gone[c.Index] = append(gone[c.Index], f.Store)
		}
		gone[c.Index] = append(gone[c.Index], c.Stores...)
		kept := slices.DeleteFunc(slices.Clone(c.Stores), func(s []byte) bool { return !preserved(a.kv, member(v, s)) })
		c.Stores, c.Filling = slices.Concat(h.Stores, kept), nil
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
		return nil, status.Errorf(status.Conflict, "%s of volume %s would have no in-sync replica: request a new report", counted(bad, "chunk"), v.Name)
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
	dropKeyChecks(v)
	a.recordRecovery(v)
	m.keep()
	if a.cmd.GetForUser() == "" {
		a.who = op.Who
	}
	a.event("volume %s: %d out-of-sync replicas recovered, based on report %s: %s", v.Name, len(op.Copies), op.Token, op.Loss)
	return &pb.Result{Volume: v}, nil
}
