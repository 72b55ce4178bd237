package volume

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements reads of a clone that fall through to its origins:
//
//  1. The clone's own chunk is read first, along with the entries that show which blocks none of
//     its layers has.
//  2. Those blocks are read from the origin's chunk at the same index, through the layers from the
//     cloned snapshot down, on any store that has them. Blocks missing there are read from the
//     origin's origin.
//  3. Blocks that no origin has are zeros.
//
// Those layers are immutable, so the origin's lease, seal and epoch do not matter. A store holds
// them completely if it was in sync, under the same incarnation, at any time since the snapshot.
// Its reply therefore carries its incarnation, which must match the one that metadata lists as in
// sync. The store keeps the layers until metadata releases them, and reports that afterwards. When
// a store cannot serve a read, the engine asks metadata again where the layers are.
//
// A replica that has moved away is dropped, but may reappear through a late write of the origin's
// writer or as a backfill in progress. It is then incomplete, and its missing blocks are not holes.
// So each reply carries the generation of the replica, and the engine trusts a generation only
// after metadata, queried after that generation was reported, lists the replica as committed. From
// then until it is dropped, the replica is complete. Generations are fetched when a connection
// comes up, so reads seldom wait for this and a guest keeps running while metadata is unavailable.
// An unknown generation costs the first read one metadata query.
//
// A read-only view of a snapshot (Config.ReadOnly) is an engine without members whose only origin
// is the volume itself.

// origin is a volume that a clone reads through, from one of its snapshots down.
type origin struct {
	volume ids.VolumeID
	head   ids.LayerID
	chain  []ids.LayerID
	size   uint64 // bytes visible to the clone
	sealed bool   // the origin is encrypted
	plain  bool   // it may have blocks from before it was encrypted
	check  []byte // the key check of its snapshot
	chunks map[ids.ChunkIndex]*originChunk

	cacheKey  CacheKey // without a chunk
	overtaken bool     // its sources are from before the recovery that cacheKey names
}

type originChunk struct {
	id      ids.ChunkID
	sources []*source
}

// source is a store that holds an origin's chunk.
type source struct {
	r           *replica
	incarnation ids.Incarnation
	gen         uint64 // the connection over which generation was reported
	generation  uint64 // generation in which the replica is known to be complete; 0: unknown
}

// attestation holds replica generations that a store has reported and metadata has yet to confirm.
type attestation struct {
	by          *replica
	gen         uint64
	incarnation ids.Incarnation
	volume      ids.VolumeID
	generations map[ids.ChunkID]uint64
	call        *MetaCall // the metadata query sent after the report; nil: not sent yet
	index       ids.ChunkIndex
	view        *view // the view that waits for the confirmation, if any
}

// view is a run of blocks being read from an origin.
type view struct {
	rd    *read
	level int // 1: the nearest origin
	first ids.Block
	count uint32
	dst   []byte // count blocks; nil for allocation status
	bad   map[ids.StoreID]bool
	looks int // number of metadata queries made for this view
	news  int // e.originUpdates at its last query

	lookedAt time.Duration // its last query while it waited for a source to return
	missedAt int           // the level at which the cache has lacked its blocks; 0: none
}

// maxLooks is the maximum number of times that a view asks metadata where its layers are.
const maxLooks = 5

// absentRetry is how long a source is avoided after its store was found not to be serving.
const absentRetry = 500 * time.Millisecond

// takeOrigins installs a clone's origins, nearest first. If call is not nil, it also confirms the
// generations that were reported before call was sent.
func (e *Engine) takeOrigins(os []*pb.OriginState, call *MetaCall) error {
	var out []*origin
	size := e.originEnd
	for _, s := range os {
		v := s.Volume
		if v == nil || v.ChunkBytes != uint64(e.perChunk)*ids.BlockSize {
			return status.Errorf(status.Internal, "an origin of volume %d has chunks of %d bytes, but the volume has chunks of %d bytes", e.volume, v.GetChunkBytes(), uint64(e.perChunk)*ids.BlockSize)
		}
		size = min(size, s.SizeBytes)
		o := &origin{volume: ids.VolumeID(v.Id), head: ids.LayerID(s.Layer), chain: chainOf(v.Layers, ids.LayerID(s.Layer)), size: size, chunks: map[ids.ChunkIndex]*originChunk{}}
		o.adoptEncryption(s)
		whole := map[ids.StoreID]source{}
		for _, m := range v.Members {
			id, err := ids.StoreIDFromBytes(m.Store)
			if err == nil && m.InSync {
				whole[id] = source{r: e.sourceFor(id, m), incarnation: ids.Incarnation(m.Incarnation)}
			}
		}
		before := e.originOf(o.volume)
		o.adoptCacheKey(s, before)
		for _, c := range s.Chunks {
			i := ids.ChunkIndex(c.Index)
			oc := &originChunk{id: ids.ChunkID(c.Id)}
			for _, b := range c.Stores {
				if id, err := ids.StoreIDFromBytes(b); err == nil && whole[id].r != nil {
					n := whole[id]
					if old := before.source(i, oc.id, n.r); old != nil && old.incarnation == n.incarnation {
						n.gen, n.generation = old.gen, old.generation
					}
					oc.sources = append(oc.sources, &n)
				}
			}
			o.chunks[i] = oc
		}
		out = append(out, o)
	}
	if e.origins = out; e.cfg.ReadOnly && len(os) > 0 {
		e.limitView(os[0].Volume)
	}
	e.originUpdates++
	if call != nil {
		e.trust(call)
	}
	e.askGenerations()
	e.retryViews()
	return nil
}

// endOrigins hides the part of the origins that a shrink of the clone has cut off. That data must
// not reappear when the clone grows again, however late an update of its origins arrives.
func (e *Engine) endOrigins(from *pb.Origin) {
	if from == nil {
		return
	}
	e.originEnd = min(e.originEnd, from.SizeBytes)
	for _, o := range e.origins {
		o.size = min(o.size, e.originEnd)
	}
}

// originOf returns the origin with volume id v, or nil.
func (e *Engine) originOf(v ids.VolumeID) *origin {
	for _, o := range e.origins {
		if o.volume == v {
			return o
		}
	}
	return nil
}

// source returns r's entry among the sources of a chunk. It returns nil if there is none or o is
// nil.
func (o *origin) source(i ids.ChunkIndex, id ids.ChunkID, r *replica) *source {
	if o == nil || o.chunks[i] == nil || o.chunks[i].id != id {
		return nil
	}
	for _, s := range o.chunks[i].sources {
		if s.r == r {
			return s
		}
	}
	return nil
}

// askGenerations requests the generations of each source's replicas, once per connection.
func (e *Engine) askGenerations() {
	for _, o := range e.origins {
		asked := map[*replica]bool{}
		for _, c := range o.chunks {
			for _, s := range c.sources {
				if !s.r.up || asked[s.r] || s.r.attestedOver[o.volume] == s.r.gen {
					continue
				}
				asked[s.r] = true
				t := &attestation{by: s.r, gen: s.r.gen, incarnation: s.incarnation, volume: o.volume, generations: map[ids.ChunkID]uint64{}}
				if s.r.attestedOver == nil {
					s.r.attestedOver = map[ids.VolumeID]uint64{}
				}
				s.r.attestedOver[o.volume] = s.r.gen
				e.call(s.r, &wire.Request{Kind: wire.List, Flags: wire.FlagFrozen, Volume: o.volume}, func(rep *wire.Reply) {
					if rep.Status != status.OK || rep.Incarnation != t.incarnation {
						return // the generations will then be confirmed chunk by chunk, as reads report them
					}
					for i := 0; i+1 < len(rep.Digests); i += 2 {
						t.generations[ids.ChunkID(rep.Digests[i])] = rep.Digests[i+1]
					}
					if len(t.generations) > 0 {
						e.attest(t)
					}
				})
			}
		}
	}
}

// attest queues a metadata query that checks whether the reported replicas are committed.
func (e *Engine) attest(t *attestation) {
	e.attested = append(e.attested, t)
	if e.refreshCall == nil { // otherwise wait for the running query, which was sent too early
		e.requestRefresh()
		t.call = e.refreshCall
	}
}

// trust accepts the generations that were reported before call was sent, for the replicas that its
// reply lists as committed.
func (e *Engine) trust(call *MetaCall) {
	for _, t := range e.attested {
		if t.call != call || t.gen != t.by.gen || !t.by.up {
			continue
		}
		o := e.originOf(t.volume)
		switch {
		case o == nil:
		case t.view != nil:
			t.trust(o, t.index)
		default:
			for i := range o.chunks {
				t.trust(o, i)
			}
		}
	}
}

// trust accepts the attested generation of chunk i if the replica is committed.
func (t *attestation) trust(o *origin, i ids.ChunkIndex) {
	c := o.chunks[i]
	if c == nil || t.generations[c.id] == 0 {
		return
	}
	if s := o.source(i, c.id, t.by); s != nil && s.incarnation == t.incarnation {
		s.gen, s.generation = t.gen, t.generations[c.id]
	}
}

// resumeAttestations runs after a metadata query. It restarts the views that waited for that query,
// and sends another one for generations reported since.
func (e *Engine) resumeAttestations(call *MetaCall) {
	told := e.attested
	e.attested = nil
	for _, t := range told {
		switch {
		case t.call != call: // one query serves them all, since it is sent after this step
			e.requestRefresh()
			t.call, e.attested = e.refreshCall, append(e.attested, t)
		case t.view != nil:
			e.startView(t.index, t.view)
		}
	}
}

// sourceFor returns the replica record of a store, and opens a link to it if there is none.
func (e *Engine) sourceFor(id ids.StoreID, m *pb.Member) *replica {
	if r := e.byStore[id]; r != nil {
		if r.gone && !r.foreign {
			r.foreign = true
			e.out.Links = append(e.out.Links, LinkAction{r.index, true})
		}
		if r.foreign {
			r.host, r.addr = m.Host, m.DataAddr
		}
		return r
	}
	r := &replica{index: len(e.replicas), store: id, host: m.Host, addr: m.DataAddr, local: m.Host == e.cfg.Host, gone: true, foreign: true}
	e.replicas = append(e.replicas, r)
	e.byStore[id] = r
	e.out.Links = append(e.out.Links, LinkAction{r.index, true})
	return r
}

// isSource reports whether a store holds data of an origin.
func (e *Engine) isSource(r *replica) bool {
	for _, o := range e.origins {
		for _, c := range o.chunks {
			for _, s := range c.sources {
				if s.r == r {
					return true
				}
			}
		}
	}
	return false
}

// originHas reports whether an origin may have visible data in chunk i.
func (e *Engine) originHas(i ids.ChunkIndex) bool {
	for _, o := range e.origins {
		if o.chunks[i] != nil && uint64(i)*uint64(e.perChunk)*ids.BlockSize < o.size {
			return true
		}
	}
	return false
}

// OriginEnd returns the offset from which no origin is visible.
func (e *Engine) OriginEnd() uint64 {
	if len(e.origins) == 0 {
		return 0
	}
	return e.origins[0].size
}

// OriginChunks returns the chunks in which an origin may have visible data.
func (e *Engine) OriginChunks() (out []ids.ChunkIndex) {
	for i := ids.ChunkIndex(0); uint64(i)*uint64(e.perChunk)*ids.BlockSize < e.size; i++ {
		if e.originHas(i) {
			out = append(out, i)
		}
	}
	return out
}

// viewAll reads a piece entirely from the origins, because the volume itself has none of it.
func (e *Engine) viewAll(c *chunk, p piece) {
	rd := e.newRead()
	rd.op, rd.piece, rd.c = p.op, p, c
	rd.first, rd.count = e.blocks(p)
	if rd.states() {
		rd.kinds = make([]wire.EntryKind, rd.count)
	}
	e.beginViews(rd, []run{{0, rd.count}})
}

// run is a range of consecutive blocks within a read.
type run struct{ at, n uint32 }

// in returns the run's part of a buffer, which may be nil.
func (r run) in(buf []byte) []byte {
	if buf == nil {
		return nil
	}
	return buf[r.at*ids.BlockSize : (r.at+r.n)*ids.BlockSize]
}

// holesOf returns the runs of blocks for which no layer has an entry.
func holesOf(es []wire.Entry) (out []run) {
	for i := range es {
		if es[i].Kind != wire.EntryHole {
			continue
		}
		if k := len(out); k > 0 && out[k-1].at+out[k-1].n == uint32(i) {
			out[k-1].n++
		} else {
			out = append(out, run{uint32(i), 1})
		}
	}
	return out
}

// copyAround copies the blocks of src that are not in holes.
func copyAround(dst, src []byte, holes []run) {
	at := uint32(0)
	for _, h := range holes {
		if r := (run{at, h.at - at}); r.n > 0 {
			copy(r.in(dst), r.in(src))
		}
		at = h.at + h.n
	}
	if end := int(at) * ids.BlockSize; end < len(src) {
		copy(dst[end:], src[end:])
	}
}

// beginViews fills the holes of a read from the origins. The other blocks are in rd.buf, which it replaces
// by a recycled buffer. That has old content, so every view must write all of its part.
func (e *Engine) beginViews(rd *read, holes []run) {
	if own := rd.buf; !rd.states() {
		rd.buf = buffers.Get(int(rd.count) * ids.BlockSize)
		copyAround(rd.buf, own, holes)
	}
	rd.until, rd.since = e.counter, e.now
	rd.views = 1 // held until all views have been started
	e.viewing = append(e.viewing, rd)
	index := ids.ChunkIndex(rd.piece.off / (uint64(e.perChunk) * ids.BlockSize))
	for _, h := range holes {
		rd.views++
		e.startView(index, &view{rd: rd, level: 1, first: rd.first + ids.Block(h.at), count: h.n, dst: h.in(rd.buf)})
	}
	e.viewDone(rd, status.OK)
}

// startView sends a view to the next origin that may have its blocks.
func (e *Engine) startView(i ids.ChunkIndex, v *view) {
	if i == ids.HeaderChunk {
		e.startHeaderView(v)
		return
	}
	if len(e.origins) == 0 { // flattened meanwhile, so the clone has the data
		v.rd.again = true
		e.viewDone(v.rd, status.OK)
		return
	}
	for ; v.level <= len(e.origins); v.level++ {
		o := e.origins[v.level-1]
		begin := (uint64(i)*uint64(e.perChunk) + uint64(v.first)) * ids.BlockSize
		if begin >= o.size { // no more distant origin is visible here either
			break
		}
		if n := (o.size - begin) / ids.BlockSize; n < uint64(v.count) {
			clear(v.dst)
			v.count, v.dst = uint32(n), run{0, uint32(n)}.in(v.dst)
		}
		if oc := o.chunks[i]; oc != nil {
			if !e.askCache(i, o, oc, v) {
				e.ask(i, o, oc, v)
			}
			return
		}
	}
	clear(v.dst)
	e.viewDone(v.rd, status.OK)
}

// ask sends a view to a source, or parks it.
func (e *Engine) ask(i ids.ChunkIndex, o *origin, oc *originChunk, v *view) {
	if sent, hope := e.sendHedge(&hedge{view: v, index: i, origin: o, chunk: oc}); !sent {
		e.waitView(i, v, hope)
	}
}

// waitView parks a view that no source can serve now. If all sources have failed for it, metadata
// is asked again where the layers are, up to maxLooks times. If one may return, it is asked from
// time to time, because the origin may have been rebuilt elsewhere.
func (e *Engine) waitView(i ids.ChunkIndex, v *view, hope bool) {
	if v.rd.prefetch {
		e.viewDone(v.rd, status.Unavailable)
		return
	}
	if !hope {
		if v.looks >= maxLooks {
			e.viewDone(v.rd, status.IO)
			return
		}
		v.looks++
		v.bad = nil
		v.news = e.originUpdates
		e.requestRefresh()
	} else if e.now-max(v.rd.since, v.lookedAt) >= reportWaitAfter {
		v.lookedAt, v.bad = e.now, nil
		e.requestRefresh()
	}
	e.stuckViews = append(e.stuckViews, stuckView{i, v, !hope})
}

type stuckView struct {
	index ids.ChunkIndex
	v     *view
	look  bool // waits for a metadata update
}

// retryViews restarts the views that found no source.
func (e *Engine) retryViews() {
	stuck := e.stuckViews
	e.stuckViews = nil
	for _, s := range stuck {
		if s.look && s.v.news == e.originUpdates && e.refreshCall != nil {
			e.stuckViews = append(e.stuckViews, s)
			continue
		}
		e.startView(s.index, s.v)
	}
}

// viewReply handles a source's reply, received over connection gen.
func (e *Engine) viewReply(i ids.ChunkIndex, o *origin, s *source, gen uint64, v *view, q *wire.Request, rep *wire.Reply) {
	k := rep.Status
	empty := v.rd.states() || len(rep.Data) == 0 && !slices.ContainsFunc(rep.Entries, func(en wire.Entry) bool { return en.Kind != wire.EntryHole })
	if k == status.OK && (rep.Incarnation != s.incarnation || len(rep.Entries) != int(v.count) || !empty && len(rep.Data) != int(v.count)*ids.BlockSize) {
		k = status.Unavailable
	}
	if k == status.OK && (v.rd.states() && !allInChain(q, rep.Entries) || !empty && !entriesMatch(o.volume, q, rep.Entries, rep.Data)) {
		k = status.Corrupt
	}
	stored := v.forCache(o, q, rep)
	if ring := e.crypt.origins[o.volume]; k == status.OK && !empty && ring != nil && i != ids.HeaderChunk && !e.open(ring, o.volume, q, rep) {
		k = status.Corrupt
	}
	if k == status.OK && e.crypt.origins[o.volume] == nil && tagged(rep.Entries) {
		e.crypt.unnamed = true
		e.viewDone(v.rd, status.IO)
		return
	}
	switch {
	case k == status.OK && (s.gen != gen || s.generation != rep.Count64):
		e.attest(&attestation{by: s.r, gen: gen, incarnation: s.incarnation, volume: o.volume,
			generations: map[ids.ChunkID]uint64{q.Chunk: rep.Count64}, index: i, view: v})
		return
	case k == status.OK:
		if stored != nil {
			e.out.Cache = append(e.out.Cache, stored)
		}
		e.viewed(i, o, s.r, v, rep)
		return
	case k == status.NotFound && rep.Count64 > 0 && rep.Incarnation == s.incarnation && v.looks > 0 && v.news < e.originUpdates:
		// Metadata has just confirmed that the replica exists and is in sync, so nothing was ever
		// written to the chunk.
		if holes := v.forCache(o, q, &wire.Reply{Entries: slices.Repeat([]wire.Entry{{Kind: wire.EntryHole, Layer: o.head}}, int(v.count))}); holes != nil {
			e.out.Cache = append(e.out.Cache, holes)
		}
		v.level++
		e.startView(i, v)
		return
	case (k == status.Corrupt || k == status.Poison) && v.count > 1:
		half := v.count / 2
		v.rd.views++
		rest := &view{rd: v.rd, level: v.level, missedAt: v.missedAt, first: v.first + ids.Block(half), count: v.count - half, dst: run{half, v.count - half}.in(v.dst)}
		v.count, v.dst = half, run{0, half}.in(v.dst)
		e.startView(i, v)
		e.startView(i, rest)
		return
	case k == status.Unavailable && rep.Incarnation == 0 && !s.r.up: // the connection was lost
	case rep.Status == status.Unavailable || rep.Status == status.IO || rep.Status == status.Shutdown:
		// The store is not open, or has stopped. The data may be intact, so the view waits as
		// it does for a host that is down.
		s.r.absentUntil = e.now + absentRetry
		e.requestRefresh() // the store may have been replaced
	default:
		if v.bad == nil {
			v.bad = map[ids.StoreID]bool{}
		}
		v.bad[s.r.store] = true
	}
	e.startView(i, v)
}

// viewed copies the blocks that an origin has, and continues in the next origin with the rest. from is
// nil for the cache.
func (e *Engine) viewed(i ids.ChunkIndex, o *origin, from *replica, v *view, rep *wire.Reply) {
	holes := holesOf(rep.Entries)
	if v.rd.states() {
		holes = v.rd.takeKinds(v.first, rep.Entries)
	} else if i != ids.HeaderChunk && !v.rd.prefetch {
		if n := e.countRead(from == nil || from.local, v.rd, v.count, holes); n > 0 && !e.cfg.ReadOnly {
			e.countOriginRead(originPlace{o.volume, i}, n, from == nil)
		}
	}
	if len(holes) != 1 || holes[0].n != v.count {
		v.rd.shown = true
	}
	switch {
	case v.rd.states() || len(rep.Data) == 0:
	case rep.Pooled && len(rep.Data) == len(v.rd.buf): // the view is the whole read
		v.dst, v.rd.buf, rep.Data = rep.Data, rep.Data, v.rd.buf
	default:
		copyAround(v.dst, rep.Data, holes)
	}
	for _, h := range holes {
		v.rd.views++
		e.startView(i, &view{rd: v.rd, level: v.level + 1, first: v.first + ids.Block(h.at), count: h.n, dst: h.in(v.dst)})
	}
	e.viewDone(v.rd, status.OK)
}

// viewDone finishes one view of a read. The last view finishes the read.
func (e *Engine) viewDone(rd *read, k status.Kind) {
	if k != status.OK && rd.failed == status.OK {
		rd.failed = k
	}
	if rd.views--; rd.views > 0 {
		return
	}
	e.viewing = slices.DeleteFunc(e.viewing, func(o *read) bool { return o == rd })
	switch {
	case e.state == Ended:
	case rd.prefetch:
		e.prefetched(rd)
	case rd.again && rd.job != nil:
		rd.again, rd.failed, rd.shown, rd.buf, rd.bad = false, status.OK, false, nil, 0
		e.sendRead(rd)
	case rd.again:
		e.start(rd.piece)
		e.freeRead(rd)
	default:
		buf := rd.buf
		given := buf != nil && rd.failed == status.OK && rd.exchange(buf)
		if e.readDone(rd, buf, rd.failed); !given {
			buffers.Put(buf)
		}
	}
}

// Origins is an event that delivers a clone's origins from metadata. If Call is not nil, they were
// read after Call was made.
type Origins struct {
	States []*pb.OriginState
	Call   *MetaCall
}

func (*Origins) event() {}

// readOnly turns the engine into a read-only view of a snapshot.
func (e *Engine) readOnly() {
	e.state, e.leaseTill = Serving, 1<<62
	e.why = fmt.Sprintf("read-only view of layer %d of volume %d", e.origins[0].head, e.origins[0].volume)
}
