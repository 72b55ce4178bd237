// This file implements Allocate, which adds chunks to a volume's chunk map on the stores that the
// leader chose.

package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (a *apply) allocate(op *pb.Allocate) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Revision != op.Revision {
		return nil, conflict(v, op.Revision)
	}
	if len(op.Indices) == 0 || len(op.Indices) > MaxIndices {
		return nil, status.Errorf(status.Invalid, "cannot allocate %d chunks at once: the limit is 1 to %d", len(op.Indices), MaxIndices)
	}
	chosen := map[uint32]*pb.Chunk{}
	for _, c := range op.Chunks {
		chosen[c.Index] = c
	}
	have, fresh := map[uint32]*pb.Chunk{}, uint64(0)
	in := inService{a: a, domain: v.Domain, seen: map[string]string{}}
	for _, ix := range op.Indices { // check everything before the first write
		if uint64(ix) >= (v.SizeBytes+v.ChunkBytes-1)/v.ChunkBytes && !isHeader(v, ix) {
			return nil, status.Errorf(status.Invalid, "chunk %d is beyond the end of volume %s (%d bytes)", ix, v.Name, v.SizeBytes)
		}
		if _, twice := have[ix]; twice {
			continue
		}
		if have[ix] = ChunkAt(a.kv, v.Id, ix); have[ix] == nil {
			fresh++
			if err := in.checkPlaces(v, chosen[ix]); err != nil {
				return nil, err
			}
		}
	}
	if err := a.checkChunkRoom(v, fresh*v.ChunkBytes*uint64(v.Replicas)); err != nil {
		return nil, err
	}
	res := &pb.Result{}
	joined, laid := false, a.trackLayouts(v)
	id := u64(a.kv.Get(key(tMeta, "chunk"))) // ids are never reused
	for _, ix := range op.Indices {
		c := have[ix]
		if c == nil {
			id++
			c = &pb.Chunk{Index: ix, Id: id, State: pb.ChunkState_CHUNK_STATE_LIVE, Stores: chosen[ix].Stores}
			put(a.kv, key(tChunk, v.Id, ix), c)
			laid.add(c, 1)
			have[ix] = c
			v.ChunkCount++
			for _, s := range c.Stores {
				joined = a.join(v, s) || joined
			}
		}
		res.Chunks = append(res.Chunks, c)
	}
	laid.keep()
	if fresh > 0 {
		a.kv.Set(key(tMeta, "chunk"), put64(id))
	}
	if joined {
		v.Revision++
	}
	put(a.kv, key(tVolume, v.Id), v)
	res.Volume = v
	return res, nil
}

// checkChunkRoom checks an allocation of fresh bytes, counting all replicas, against quotas and the
// reservations of thick volumes. From state version 6 on, the reservations never block a thick
// volume's own chunks, because their space was reserved at creation, and retired stores count as
// capacity, because they take chunks that fit nowhere else.
func (a *apply) checkChunkRoom(v *pb.Volume, fresh uint64) error {
	if fresh == 0 {
		return nil
	}
	if err := a.legacyQuota(v.Tenant, 0, fresh); err != nil {
		return err
	}
	thin := fresh
	if v.Thick {
		thin = 0
	}
	err := a.checkThick(0, thin)
	if err == nil || FormatOf(a.kv) < 6 {
		return err
	}
	if thin == 0 || a.checkReserved(0, thin, StoreBytes(a.kv)+retiredBytes(a.kv)) == nil {
		return nil
	}
	return err
}

// inService caches each store's failure domain for one command, or "" if the store cannot take new
// chunks. From state version 6 on a retired store can take them: the leader chooses it as a last
// resort, so that a guest's write does not fail for lack of space.
type inService struct {
	a      *apply
	domain string
	seen   map[string]string
}

func (x *inService) of(id []byte) string {
	if d, ok := x.seen[string(id)]; ok {
		return d
	}
	d := ""
	if s := StoreByID(x.a.kv, id); s != nil && (!s.Retired || FormatOf(x.a.kv) >= 6) {
		d = Label(HostByName(x.a.kv, s.Host), x.domain)
	}
	x.seen[string(id)] = d
	return d
}

// checkPlaces verifies that the leader's placement meets the invariants of replication.
func (x *inService) checkPlaces(v *pb.Volume, c *pb.Chunk) error {
	if c == nil {
		return status.Errorf(status.Invalid, "allocation for volume %s lacks a placement for some chunk", v.Name)
	}
	if len(c.Stores) != int(v.Replicas) {
		return status.Errorf(status.Invalid, "chunk %d of volume %s was placed on %d stores instead of %d", c.Index, v.Name, len(c.Stores), v.Replicas)
	}
	seen, inSync := map[string]bool{}, false
	for _, id := range c.Stores {
		d := x.of(id)
		if d == "" {
			return status.Errorf(status.Conflict, "chunk %d of volume %s was placed on store %x, which is not in service", c.Index, v.Name, id)
		}
		if seen[d] {
			return status.Errorf(status.Conflict, "chunk %d of volume %s was placed twice in %s %s", c.Index, v.Name, v.Domain, d)
		}
		seen[d] = true
		m := member(v, id)
		inSync = inSync || m == nil || m.InSync
	}
	if !inSync {
		return status.Errorf(status.Conflict, "chunk %d of volume %s was placed on out-of-sync stores only", c.Index, v.Name)
	}
	return nil
}
