// This file lets a clone read its origins through the host's image cache, and counts those reads.
//
// The cache holds blocks as a store has sent them, and only replies that the engine has accepted. What it
// returns is verified and decrypted like a store's reply, so a damaged cache costs only a remote read.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// CacheKey identifies the content of a chunk of a snapshot.
type CacheKey struct {
	Volume ids.VolumeID
	Layer  ids.LayerID
	Chunk  ids.ChunkID
	// Changed is the time of the last loss or recovery, which may change a snapshot.
	Changed int64
	// Lineage changes with each restore of the metadata, which may forget those (state.Restores).
	Lineage uint64
}

// CacheCall stores blocks in the cache if it has Entries. Otherwise it looks them up, and the driver must
// soon pass it back as an event, with Entries and Data if the cache has all of them.
type CacheCall struct {
	Key     CacheKey
	First   ids.Block
	Count   uint32
	Entries []wire.Entry
	Data    []byte // empty if all blocks are holes

	Prefetch bool // no client waits for these blocks, so the driver may delay the answer to limit their rate
	// Offer says that the engine could begin or continue to prefetch the whole chunk. It does so if the driver leaves that set.
	Offer bool

	index ids.ChunkIndex
	view  *view
}

func (*CacheCall) event() {}

// prefetchBlocks is the size of the one request that a prefetch has in flight.
const prefetchBlocks = 64

// prefetch is the copy of one chunk into the cache. Its reads have no operation.
type prefetch struct {
	index ids.ChunkIndex
	level int
	next  ids.Block
}

func cacheKeyOf(s *pb.OriginState) CacheKey {
	v := s.Volume
	return CacheKey{Volume: ids.VolumeID(v.Id), Layer: ids.LayerID(s.Layer), Lineage: v.Revision >> 32,
		Changed: max(v.DataLoss.GetUnixNs(), v.Recovered.GetUnixNs())}
}

// adoptCacheKey never returns to the key from before a recovery, although replies of the metadata can
// overtake each other. before may be nil.
func (o *origin) adoptCacheKey(s *pb.OriginState, before *origin) {
	o.cacheKey = cacheKeyOf(s)
	if before != nil && before.cacheKey.Lineage == o.cacheKey.Lineage && before.cacheKey.Changed > o.cacheKey.Changed {
		o.cacheKey.Changed, o.overtaken = before.cacheKey.Changed, true
	}
}

func (o *origin) keyOf(chunk ids.ChunkID) CacheKey {
	k := o.cacheKey
	k.Chunk = chunk
	return k
}

// askCache reports whether it has sent a view to the cache. A flatten, a rekey and the edge of a write
// store what they read, so they ask the replicas. So does a query for holes, which needs no data.
func (e *Engine) askCache(i ids.ChunkIndex, o *origin, oc *originChunk, v *view) bool {
	if !e.cfg.Cache || v.missedAt == v.level || v.rd.job != nil || v.rd.states() || slices.ContainsFunc(oc.sources, func(s *source) bool { return s.r.local && s.r.up }) {
		return false
	}
	e.out.Cache = append(e.out.Cache, &CacheCall{Key: o.keyOf(oc.id), First: v.first, Count: v.count,
		Prefetch: v.rd.prefetch, Offer: e.prefetch == nil || v.rd.prefetch, index: i, view: v})
	return true
}

func (e *Engine) cacheReply(c *CacheCall) {
	if e.state == Ended {
		return
	}
	v, rep := c.view, &wire.Reply{Entries: c.Entries, Data: c.Data}
	level, o := v.level, e.originOf(c.Key.Volume)
	if o != nil && o.keyOf(c.Key.Chunk) == c.Key && e.openCached(o, c, rep) {
		e.viewed(c.index, o, nil, v, rep)
		return
	}
	if v.rd.prefetch && !c.Offer {
		e.viewDone(v.rd, status.NoSpace)
		return
	}
	v.missedAt = level
	if e.startView(c.index, v); c.Offer && !c.Prefetch && e.prefetch == nil { // a prefetch that has just failed must not start again
		e.prefetch = &prefetch{index: c.index, level: level}
		e.prefetchNext()
	}
}

func (e *Engine) openCached(o *origin, c *CacheCall, rep *wire.Reply) bool {
	q := &wire.Request{Chunk: c.Key.Chunk, Layer: o.head, Chain: o.chain, Block: c.First}
	if len(rep.Entries) != int(c.Count) || len(rep.Data) != int(c.Count)*ids.BlockSize || !entriesMatch(o.volume, q, rep.Entries, rep.Data) {
		return false
	}
	if ring := e.crypt.origins[o.volume]; ring != nil {
		return e.open(ring, o.volume, q, rep)
	}
	return !tagged(rep.Entries)
}

// forCache copies a source's reply before it is decrypted. It returns nil unless the view has missed the cache,
// and the sources are as recent as the key.
func (v *view) forCache(o *origin, q *wire.Request, rep *wire.Reply) *CacheCall {
	if v.missedAt == 0 || v.missedAt != v.level || o.overtaken {
		return nil
	}
	return &CacheCall{Key: o.keyOf(q.Chunk), First: q.Block, Count: q.Count, Entries: slices.Clone(rep.Entries), Data: slices.Clone(rep.Data)}
}

func (e *Engine) prefetchNext() {
	p := e.prefetch
	n := min(prefetchBlocks, uint32(e.perChunk)-uint32(p.next))
	begin := (uint64(p.index)*uint64(e.perChunk) + uint64(p.next)) * ids.BlockSize
	if n == 0 || e.state != Serving || p.level > len(e.origins) || begin >= e.origins[p.level-1].size {
		e.prefetch = nil
		return
	}
	v := &view{rd: &read{prefetch: true, views: 1, since: e.now}, level: p.level, first: p.next, count: n, dst: make([]byte, n*ids.BlockSize)}
	p.next += ids.Block(n)
	e.startView(p.index, v)
}

// prefetched gives up at the first failure. The cache accepts another offer if the chunk stays hot.
func (e *Engine) prefetched(rd *read) {
	if rd.failed != status.OK || rd.again {
		e.prefetch = nil
		return
	}
	e.prefetchNext()
}

type originPlace struct {
	volume ids.VolumeID
	index  ids.ChunkIndex
}

type originReads struct{ blocks, cached uint64 }

func (e *Engine) countOriginRead(at originPlace, blocks uint32, cached bool) {
	if e.originReads == nil {
		e.originReads = map[originPlace]originReads{}
	}
	n := e.originReads[at]
	if n.blocks += uint64(blocks); cached {
		n.cached += uint64(blocks)
	}
	e.originReads[at] = n
}

// TakeOriginReads calls f for each chunk of an origin that clients have read since the last call, with
// the number of blocks, and how many of them the cache has served.
func (e *Engine) TakeOriginReads(f func(origin ids.VolumeID, index ids.ChunkIndex, blocks, cached uint64)) {
	for at, n := range e.originReads {
		f(at.volume, at.index, n.blocks, n.cached)
	}
	e.originReads = nil
}
