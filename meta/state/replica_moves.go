// This file implements MoveChunks, which moves, adds and removes the replicas of chunks.

package state

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// MaxMoves is the most moves in one MoveChunks command.
const MaxMoves = 256

// moveChunks changes where replicas are stored. Each move succeeds or fails independently: one that
// is impossible or already done leaves its chunk unchanged, and the result has each chunk's current
// state. A caller can therefore resolve an unknown outcome by retrying.
func (a *apply) moveChunks(op *pb.MoveChunks) (*pb.Result, error) {
	old, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if old.Revision != op.Revision {
		return nil, conflict(old, op.Revision)
	}
	if len(op.Moves) == 0 || len(op.Moves) > MaxMoves {
		return nil, status.Errorf(status.Invalid, "cannot move %d chunks at once: the limit is 1 to %d", len(op.Moves), MaxMoves)
	}
	m := &relocator{apply: a, v: proto.Clone(old).(*pb.Volume), chunks: map[uint32]*pb.Chunk{}}
	res := &pb.Result{}
	for _, mv := range op.Moves {
		if mv.Step == pb.ChunkMove_RELEASE && FormatOf(a.kv) >= 7 {
			m.release()
			continue
		}
		c := m.chunk(mv.Index)
		if c == nil {
			continue
		}
		switch mv.Step {
		case pb.ChunkMove_PLAN:
			m.plan(c, mv)
		case pb.ChunkMove_DONE:
			left := len(m.left)
			if m.done(c, mv); mv.Loses && len(m.left) > left {
				m.lossy++
			}
		case pb.ChunkMove_ADD:
			if FormatOf(a.kv) >= dataLossFormat && m.mayAdd(c, mv.To) {
				m.done(c, mv)
			}
		case pb.ChunkMove_CANCEL:
			m.cancel(c, mv.To)
		}
	}
	for _, mv := range op.Moves {
		if c := m.chunks[mv.Index]; c != nil && !slices.Contains(res.Chunks, c) {
			res.Chunks = append(res.Chunks, c)
		}
	}
	if m.planned+m.moved+m.given+len(m.left) > 0 {
		a.markMembers(m.v, op.Marks)
		m.keep()
		m.noteProgress(op.Moves)
	}
	res.Volume = Leaving(m.kv, m.v)
	return res, nil
}

// relocator executes one MoveChunks command on in-memory copies of the records.
type relocator struct {
	*apply
	v       *pb.Volume
	chunks  map[uint32]*pb.Chunk // chunks loaded so far
	changed []*pb.Chunk
	left    [][]byte // stores that lost a replica

	planned, moved, given int
	lossy                 int // removals that have given up blocks
}

func (m *relocator) chunk(ix uint32) *pb.Chunk {
	c, ok := m.chunks[ix]
	if !ok {
		c = ChunkAt(m.kv, m.v.Id, ix)
		m.chunks[ix] = c
	}
	return c
}

func (m *relocator) touch(c *pb.Chunk) {
	if !slices.Contains(m.changed, c) {
		m.changed = append(m.changed, c)
	}
}

func storeAt(list [][]byte, id []byte) int {
	return slices.IndexFunc(list, func(b []byte) bool { return bytes.Equal(b, id) })
}

func fillingAt(c *pb.Chunk, id []byte) int {
	return slices.IndexFunc(c.Filling, func(f *pb.Filling) bool { return bytes.Equal(f.Store, id) })
}

// plan records that a replica is being built. Two conditions keep replication sound. The target
// store must not be an out-of-sync member, because sync state is tracked per store and not per
// replica, and its failure domain must hold no other replica of the chunk.
func (m *relocator) plan(c *pb.Chunk, mv *pb.ChunkMove) {
	more := 0
	for _, f := range c.Filling {
		if len(f.Replaces) == 0 {
			more++
		} else if bytes.Equal(f.Replaces, mv.From) {
			return
		}
	}
	switch {
	case len(mv.To) == 0 || storeAt(c.Stores, mv.To) >= 0 || fillingAt(c, mv.To) >= 0:
		return
	case len(mv.From) > 0 && storeAt(c.Stores, mv.From) < 0:
		return
	case len(mv.From) == 0 && len(c.Stores)+more >= int(m.v.Replicas):
		return
	}
	if old := member(m.v, mv.To); !m.mayHold(c, mv) || old != nil && !old.InSync {
		return
	}
	if HasOrphan(m.kv, mv.To, m.v.Id, c.Id) {
		return // the store still has to delete an old replica of this chunk, and would delete the new one
	}
	m.join(m.v, mv.To)
	c.Filling = append(c.Filling, &pb.Filling{Store: mv.To, Replaces: mv.From, Wish: mv.Wish})
	m.touch(c)
	m.planned++
}

// mayHold validates the target store that the leader chose.
func (m *relocator) mayHold(c *pb.Chunk, mv *pb.ChunkMove) bool {
	s := StoreByID(m.kv, mv.To)
	h := HostByName(m.kv, s.GetHost())
	if s == nil || s.Retired || h == nil || TakesNothing(h) {
		return false
	}
	domain := Label(h, m.v.Domain)
	others := slices.DeleteFunc(slices.Clone(c.Stores), func(id []byte) bool { return bytes.Equal(id, mv.From) })
	for _, f := range c.Filling {
		others = append(others, f.Store)
	}
	return !slices.ContainsFunc(others, func(id []byte) bool {
		return Label(HostByName(m.kv, StoreByID(m.kv, id).GetHost()), m.v.Domain) == domain
	})
}

// done makes a completed replica take the place of the one it replaces. Without a target, it
// removes a surplus replica.
func (m *relocator) done(c *pb.Chunk, mv *pb.ChunkMove) {
	if len(mv.To) == 0 {
		m.giveUp(c, mv.From)
		return
	}
	i, to := fillingAt(c, mv.To), member(m.v, mv.To)
	s := StoreByID(m.kv, mv.To)
	if i < 0 || !to.GetInSync() || s.GetIncarnation() != mv.ToIncarnation || to.Incarnation != mv.ToIncarnation {
		return
	}
	f := c.Filling[i]
	c.Filling = slices.Delete(c.Filling, i, i+1)
	m.touch(c)
	m.moved++
	switch at := storeAt(c.Stores, f.Replaces); {
	case at >= 0 && (mv.Step == pb.ChunkMove_ADD || preserved(m.kv, member(m.v, f.Replaces))):
		c.Stores = append(c.Stores, mv.To)
	case at >= 0:
		m.leave(c, c.Stores[at])
		c.Stores[at] = mv.To
	case len(c.Stores) < int(m.v.Replicas):
		c.Stores = append(c.Stores, mv.To)
	default: // the replica to replace was removed in the meantime
		m.leave(c, mv.To)
	}
}

// mayAdd reports whether a new replica may count beside the one it replaces. If they share a failure
// domain, the writer must later remove one of these two, and it can tell that only by their host.
func (m *relocator) mayAdd(c *pb.Chunk, to []byte) bool {
	i := fillingAt(c, to)
	if i < 0 {
		return false
	}
	if preserved(m.kv, member(m.v, c.Filling[i].Replaces)) { // it stays in any case
		return true
	}
	old, next := HostByName(m.kv, StoreByID(m.kv, c.Filling[i].Replaces).GetHost()), HostByName(m.kv, StoreByID(m.kv, to).GetHost())
	return old.GetName() == next.GetName() || Label(old, m.v.Domain) != Label(next, m.v.Domain)
}

// HasOrphan reports whether a store still has to delete an old replica of a chunk.
func HasOrphan(kv KV, store []byte, volume, chunk uint64) bool {
	return kv.Get(key(tOrphan, store, volume, chunk)) != nil
}

// leave records that a store no longer holds a chunk and must delete its replica.
func (m *relocator) leave(c *pb.Chunk, store []byte) {
	m.left = append(m.left, store)
	addOrphan(m.kv, store, m.v.Id, c.Id)
}

// giveUp removes a replica if enough remain and one of them is in sync.
func (m *relocator) giveUp(c *pb.Chunk, from []byte) {
	at := storeAt(c.Stores, from)
	if at < 0 || len(c.Stores) <= int(m.v.Replicas) || preserved(m.kv, member(m.v, from)) {
		return
	}
	rest := slices.Delete(slices.Clone(c.Stores), at, at+1)
	if !slices.ContainsFunc(rest, func(id []byte) bool { return member(m.v, id).GetInSync() }) {
		return
	}
	m.leave(c, from)
	c.Stores = rest
	m.touch(c)
	m.given++
}

func (m *relocator) cancel(c *pb.Chunk, to []byte) {
	if i := fillingAt(c, to); i >= 0 {
		c.Filling = slices.Delete(c.Filling, i, i+1)
		m.leave(c, to)
		m.touch(c)
		m.given++
	}
}

// release ends the membership of the stores that hold no chunk of the volume. A shrink leaves such
// members behind, because only the volume's writer may remove one.
func (m *relocator) release() {
	if beingCut(m.kv, m.v) { // the writer still has the removed chunks in its map
		return
	}
	used := m.storesInUse(m.v)
	for _, mb := range m.v.Members {
		if !used[string(mb.Store)] {
			m.left = append(m.left, mb.Store)
		}
	}
}

// storesInUse returns the stores that hold or are building a replica of one of v's chunks.
func (a *apply) storesInUse(v *pb.Volume) map[string]bool {
	used := map[string]bool{}
	for _, l := range a.layouts(v.Id) {
		for _, id := range slices.Concat(l.stores, l.filling) {
			used[string(id)] = true
		}
	}
	return used
}

// keep writes the changes. A store that holds no more chunks of the volume stops being a member, so
// that the next attach does not wait for it.
func (m *relocator) keep() {
	laid := m.trackLayouts(m.v)
	for _, c := range m.changed {
		laid.add(ChunkAt(m.kv, m.v.Id, c.Index), -1)
		laid.add(c, 1)
		put(m.kv, key(tChunk, m.v.Id, c.Index), c)
	}
	laid.keep()
	if len(m.left) > 0 {
		used := m.storesInUse(m.v)
		for _, id := range m.left {
			if !used[string(id)] {
				m.v.Members = slices.DeleteFunc(m.v.Members, func(x *pb.Member) bool { return bytes.Equal(x.Store, id) })
				m.kv.Delete(key(tUse, id, m.v.Id))
			}
		}
	}
	if m.lossy > 0 {
		m.recordLoss(m.v)
		m.event("volume %s: the unreadable blocks of %s were given up; its snapshots and clones may have lost them too", m.v.Name, counted(m.lossy, "chunk"))
	}
	m.v.Revision++
	put(m.kv, key(tVolume, m.v.Id), m.v)
}

// Leaving returns a copy of v in which each member is marked as leaving (its chunks must move
// elsewhere) or kept (its host is in maintenance), Metered is set, and the tenant's QoS limits apply.
// The marks appear in replies only and are not stored.
func Leaving(kv KV, v *pb.Volume) *pb.Volume {
	if v == nil {
		return nil
	}
	v = proto.Clone(v).(*pb.Volume)
	MemberMarker(kv)(v)
	return v
}

// MemberMarker returns a function that sets the marks of Leaving in the volume itself. It reads each
// store once, however many volumes it is called for.
func MemberMarker(kv KV) func(*pb.Volume) {
	type marks struct{ leaving, kept, lossAccepted, down bool }
	byStore := map[string]marks{}
	return func(v *pb.Volume) {
		v.Metered = metered(kv, v)
		limitToTenant(tenantNamed(kv, v.Tenant), v)
		var down []*pb.Member
		for _, m := range v.Members {
			k, read := byStore[string(m.Store)]
			if !read {
				s := StoreByID(kv, m.Store)
				h := HostByName(kv, s.GetHost())
				outage := OutageOf(kv, m.Store)
				k.leaving, k.down = draining(s, h) || outage.GetOverdue(), outage != nil
				k.kept = !k.leaving && Away(h)
				k.lossAccepted = s.GetRetired() && s.GetLossAccepted() && FormatOf(kv) >= dataLossFormat
				byStore[string(m.Store)] = k
			}
			m.Preserved = preserved(kv, m)
			if m.Leaving, m.Kept, m.LossAccepted, m.Down = k.leaving, k.kept, k.lossAccepted, k.down; k.down {
				down = append(down, m)
			}
		}
		if len(down) > 0 {
			markEndangered(kv, v, down)
		}
	}
}

func draining(s *pb.Store, h *pb.Host) bool { return s.GetRetired() || h.GetDrained() }

// NeedsMaintenance reports whether a volume has work for its writer or a maintenance session: a
// member that is out of sync or being drained, or chunks with too few or too many replicas.
func NeedsMaintenance(kv KV, v *pb.Volume) bool {
	return slices.ContainsFunc(v.GetMembers(), func(m *pb.Member) bool {
		s := StoreByID(kv, m.Store)
		return !m.InSync || draining(s, HostByName(kv, s.GetHost()))
	}) || slices.ContainsFunc(layouts(kv, v.GetId()), func(l layout) bool {
		return len(l.stores) != int(v.Replicas) || len(l.filling) > 0
	})
}

// VolumesAfter returns up to limit volumes with ids above after, ordered by id.
func VolumesAfter(kv KV, after uint64, limit int) []*pb.Volume {
	return all[pb.Volume](kv, key(tVolume), key(tVolume, after+1), limit)
}

// endMaintenance takes a volume away from a maintenance session, which must never block other
// operations. Anything that the session commits afterwards has an old epoch and is refused.
func endMaintenance(v *pb.Volume) {
	if v.Maintenance {
		v.Epoch++
		v.HolderHost, v.HolderSession, v.AttachedUnixNs, v.Maintenance = "", "", 0, false
	}
}
