package volume

import (
	"bytes"
	"cmp"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// memStore is a reference store that implements the semantics of proto/wire on a map, with fault
// injection.
type memStore struct {
	yielding    bool // replies to writes have wire.FlagYielding
	ignoresSync bool // it does not sync a write with wire.FlagDurable

	tells          bool // it was scrubbed and reports its bad blocks
	id             ids.StoreID
	incarnation    ids.Incarnation
	epoch          ids.Epoch
	durableVersion ids.Version
	blocks         map[blockKey]memBlock // as reads see them
	durable        map[blockKey]memBlock // as of the last flush
	bad            map[blockKey]bool     // corrupted on disk
	lastLayer      ids.LayerID
	marks          map[ids.LayerID]ids.LayerID // live layers and the layer that each is merged into (0: none); nil: no list received
	generations    map[ids.ChunkID]uint64      // number of drops per chunk
	dropped        map[ids.ChunkID]bool        // dropped and not announced again, so writes are refused
	droppedAt      ids.Version                 // log position of the drops
	intact         bool
	page           int // entries per Newer reply

	up      bool
	hung    bool // accepts requests without replying
	full    bool // only existing blocks can be overwritten
	tight   bool // no space for new blocks, but for overwrites after a snapshot
	sudden  bool // it learns that it is full only from a write, which it refuses even if it is placed
	refused bool // that has happened
	failing bool // its disk fails all reads
	gen     uint64
	session uint64 // the connection that sealed last; requests on earlier ones are refused
	held    []func()
	log     []wire.Request // requests received, without data
	tamper  func(q *wire.Request, r *wire.Reply)
}

type memBlock struct {
	en   wire.Entry
	data []byte
}

func newMemStore(i int) *memStore {
	return &memStore{id: ids.StoreID{byte(i + 1)}, incarnation: 1, blocks: map[blockKey]memBlock{}, durable: map[blockKey]memBlock{},
		bad: map[blockKey]bool{}, generations: map[ids.ChunkID]uint64{}, intact: true, page: 3, up: true}
}

// loseVolatile simulates a power loss: each unflushed block keeps either its durable or its latest
// state.
func (s *memStore) loseVolatile(keep func() bool) {
	for _, k := range slices.SortedFunc(maps.Keys(s.blocks), compareKeys) {
		b := s.blocks[k]
		if d, ok := s.durable[k]; (d.en != b.en || !ok) && !keep() {
			if ok {
				s.blocks[k] = d
			} else {
				delete(s.blocks, k)
			}
		}
	}
	for _, k := range slices.SortedFunc(maps.Keys(s.durable), compareKeys) {
		d := s.durable[k]
		if _, ok := s.blocks[k]; !ok && !keep() {
			s.blocks[k] = d // an Install that made it a hole was lost
		}
	}
	s.intact = false
}

func (s *memStore) put(k blockKey, b memBlock) {
	delete(s.bad, k)
	if b.en.Kind == wire.EntryHole {
		delete(s.blocks, k)
	} else {
		s.blocks[k] = b
	}
}

func (s *memStore) do(q *wire.Request) *wire.Reply {
	r := &wire.Reply{Kind: q.Kind, ID: q.ID}
	lean := *q
	lean.Data = nil
	s.log = append(s.log, lean)
	if q.Epoch < s.epoch && q.Kind != wire.Ping && q.Flags&wire.FlagFrozen == 0 {
		r.Status, r.Epoch = status.Fenced, s.epoch
		return r
	}
	switch {
	case q.Flags&wire.FlagBackfill != 0 && (q.Version == 0 || q.Version > s.droppedAt):
		delete(s.dropped, q.Chunk)
	case s.dropped[q.Chunk] && (q.Flags&wire.FlagBackfill != 0 || q.Kind == wire.Write || q.Kind == wire.Zero || q.Kind == wire.Install):
		r.Status, r.Version = status.NotFound, s.droppedAt
		return r
	}
	switch q.Kind {
	case wire.Seal:
		s.seal(q, r)
	case wire.Stat:
		r.Epoch = s.epoch
	case wire.Flush, wire.Settle:
		s.durableVersion = max(s.durableVersion, q.Durable)
		if q.Flags&wire.FlagNoSync == 0 {
			s.durable = maps.Clone(s.blocks)
		}
		s.intact = s.intact || q.Kind == wire.Settle
	case wire.Write, wire.Zero:
		if s.write(q, r); !s.ignoresSync && q.Flags&wire.FlagDurable != 0 && r.Status == status.OK {
			s.durable, s.durableVersion = maps.Clone(s.blocks), max(s.durableVersion, q.Limit)
			r.Flags |= wire.FlagDurable
		}
	case wire.Read:
		s.read(q, r)
	case wire.Newer, wire.List:
		if r.Incarnation = s.incarnation; q.Kind == wire.List && q.Chunk == 0 {
			s.listGenerations(r)
		} else {
			s.list(q, r)
		}
	case wire.Digest:
		r.Digests = make([]uint64, (q.Count+wire.DigestBlocks-1)/wire.DigestBlocks)
		for k, b := range s.blocks {
			if k.chunk == q.Chunk && b.en.Version < q.Limit {
				r.Digests[k.block/wire.DigestBlocks] += wire.EntryDigest(b.en)
			}
		}
	case wire.Install:
		s.install(q, r)
	case wire.Damaged:
		for _, k := range slices.SortedFunc(maps.Keys(s.blocks), compareKeys) {
			if s.tells && (s.bad[k] || s.blocks[k].en.Kind == wire.EntryPoison) && (q.Count == 0 || len(r.Entries) < int(q.Count)) {
				r.Entries = append(r.Entries, s.blocks[k].en)
			}
		}
	case wire.Chunks:
		s.listChunks(q, r)
	case wire.Layers:
		s.layers(q)
	case wire.Merge:
		s.merge(q, r)
	}
	r.Flags |= uint16(s.room(r))
	if s.tamper != nil {
		s.tamper(q, r)
	}
	return r
}

func (s *memStore) room(r *wire.Reply) wire.Room {
	switch s.refused = s.full && (s.refused || r.Status == status.NoSpace); {
	case s.full && (s.refused || !s.sudden):
		return wire.RoomInPlace
	case s.tight:
		return wire.RoomShadow
	}
	return wire.RoomNew
}

func (s *memStore) listChunks(q *wire.Request, r *wire.Reply) {
	for k, b := range s.blocks {
		if q.Version != 0 && b.en.Version > q.Version || q.Version == 0 && k.layer == q.Layer {
			r.Digests = append(r.Digests, uint64(k.chunk))
		}
	}
	slices.Sort(r.Digests)
	r.Digests = slices.Compact(r.Digests)
}

func (s *memStore) seal(q *wire.Request, r *wire.Reply) {
	s.epoch = q.Epoch
	r.Durable, r.Incarnation = s.durableVersion, s.incarnation
	for _, b := range s.blocks {
		r.Version = max(r.Version, b.en.Version)
	}
	if s.intact {
		r.Flags |= wire.FlagIntact
	}
}

func (s *memStore) listGenerations(r *wire.Reply) {
	for _, k := range slices.SortedFunc(maps.Keys(s.blocks), compareKeys) {
		if n := len(r.Digests); n == 0 || r.Digests[n-2] != uint64(k.chunk) {
			r.Digests = append(r.Digests, uint64(k.chunk), 1+s.generations[k.chunk])
		}
	}
}

func (s *memStore) hasChunk(c ids.ChunkID) bool {
	for k := range s.blocks {
		if k.chunk == c {
			return true
		}
	}
	return false
}

func (s *memStore) gone(l ids.LayerID) bool {
	_, lives := s.marks[l]
	return s.marks != nil && l <= s.lastLayer && !lives
}

func (s *memStore) layers(q *wire.Request) {
	if s.marks != nil && q.Layer < s.lastLayer {
		return
	}
	marks := map[ids.LayerID]ids.LayerID{}
	for _, en := range q.Entries {
		if !s.gone(en.Layer) {
			marks[en.Layer] = s.marks[en.Layer]
			if en.Kind == wire.EntryZero {
				marks[en.Layer] = max(marks[en.Layer], ids.LayerID(en.Block))
			}
		}
	}
	s.marks, s.lastLayer = marks, q.Layer
	for _, m := range []map[blockKey]memBlock{s.blocks, s.durable} {
		maps.DeleteFunc(m, func(k blockKey, _ memBlock) bool { return s.gone(k.layer) })
	}
}

func (s *memStore) merge(q *wire.Request, r *wire.Reply) {
	into := s.marks[q.Layer]
	if into == 0 {
		r.Status = status.NotFound
		return
	}
	for _, k := range slices.SortedFunc(maps.Keys(s.blocks), compareKeys) {
		if k.chunk != q.Chunk || k.layer != q.Layer {
			continue
		}
		b, to := s.blocks[k], blockKey{k.chunk, into, k.block}
		if s.bad[k] {
			r.Status, r.Block = status.Corrupt, k.block
			return
		}
		if _, shadowed := s.blocks[to]; !shadowed {
			b.en.Layer = into
			if b.en.Kind == wire.EntryData {
				b.en.Sum = wire.SealedSum(q.Volume, k.chunk, into, k.block, b.en.Version, b.data, b.en.Tag)
			}
			s.blocks[to] = b
		}
		// A log preserves order: if the old layer is empty after a power loss, the merged block has
		// survived too.
		if _, ok := s.durable[k]; ok {
			s.durable[to] = s.blocks[to]
		}
		delete(s.blocks, k)
		delete(s.durable, k)
	}
}

// lookup finds a block through its layers.
func lookup(blocks map[blockKey]memBlock, chunk ids.ChunkID, b ids.Block, head ids.LayerID, chain []ids.LayerID) (blockKey, memBlock) {
	k := blockKey{chunk, head, b}
	for _, below := range chain {
		if _, ok := blocks[k]; ok {
			break
		}
		if _, ok := blocks[blockKey{chunk, below, b}]; ok {
			k.layer = below
		}
	}
	return k, blocks[k]
}

func (s *memStore) write(q *wire.Request, r *wire.Reply) {
	if s.gone(q.Layer) {
		r.Status = status.NotFound
		return
	}
	if s.refuses(q) {
		r.Status = status.NoSpace
		return
	}
	for i := range q.Count {
		en := wire.Entry{Chunk: q.Chunk, Layer: q.Layer, Block: q.Block + ids.Block(i), Version: q.Version, Kind: wire.EntryZero}
		b := memBlock{en: en}
		if q.Kind == wire.Write {
			b.en.Kind, b.en.Sum = wire.EntryData, q.Sums[i]
			b.data = bytes.Clone(q.Data[i*ids.BlockSize : (i+1)*ids.BlockSize])
			if q.Tags != nil {
				b.en.Tag = q.Tags[i]
			}
			if wire.SealedSum(q.Volume, q.Chunk, q.Layer, en.Block, q.Version, b.data, b.en.Tag) != b.en.Sum {
				r.Status = status.Corrupt
				return
			}
		}
		if k := (blockKey{q.Chunk, q.Layer, en.Block}); q.Version >= s.blocks[k].en.Version {
			s.put(k, b)
		}
	}
}

// refuses reports whether there is no space for a request. Overwrites and writes with FlagPlaced
// are accepted.
func (s *memStore) refuses(q *wire.Request) bool {
	if !s.full || len(q.Data) == 0 || !s.sudden && q.Flags&wire.FlagPlaced != 0 {
		return false
	}
	for i := range q.Count {
		if s.blocks[blockKey{q.Chunk, q.Layer, q.Block + ids.Block(i)}].en.Kind != wire.EntryData {
			return true
		}
	}
	return slices.ContainsFunc(q.Entries, func(en wire.Entry) bool {
		return en.Kind == wire.EntryData && s.blocks[blockKey{en.Chunk, en.Layer, en.Block}].en.Kind != wire.EntryData
	})
}

func (s *memStore) read(q *wire.Request, r *wire.Reply) {
	data := make([]byte, int(q.Count)*ids.BlockSize)
	if r.Incarnation = s.incarnation; q.Flags&wire.FlagFrozen != 0 && !s.hasChunk(q.Chunk) {
		r.Status, r.Count64 = status.NotFound, 1
		return
	}
	if q.Flags&wire.FlagFrozen != 0 {
		r.Count64 = 1 + s.generations[q.Chunk]
	}
	before := ids.LayerID(0)
	for d, l := range append([]ids.LayerID{q.Layer}, q.Chain...) {
		if into := s.marks[l]; s.gone(l) || into != 0 && q.Flags&wire.FlagRaw == 0 && (d == 0 || before < into) {
			r.Status = status.NotFound
			return
		}
		before = l
	}
	for i := range q.Count {
		k, b := lookup(s.blocks, q.Chunk, q.Block+ids.Block(i), q.Layer, q.Chain)
		if s.failing && q.Flags&wire.FlagNoData == 0 && b.en.Kind == wire.EntryData {
			r.Status, r.Flags, r.Entries = status.Corrupt, r.Flags|wire.FlagUnreadable, nil
			return
		}
		if q.Flags&wire.FlagNoData == 0 && (s.bad[k] || b.en.Kind == wire.EntryPoison) {
			r.Status, r.Block, r.Entries = status.Corrupt, k.block, nil
			if !s.bad[k] {
				r.Status = status.Poison
			}
			return
		}
		if b.en.Tag != (wire.Tag{}) && q.Flags&wire.FlagEntries == 0 {
			r.Status, r.Entries = status.Permission, nil
			return
		}
		copy(data[i*ids.BlockSize:], b.data)
		b.en.Chunk, b.en.Layer, b.en.Block = q.Chunk, k.layer, k.block
		r.Entries = append(r.Entries, b.en)
	}
	r.Data = data
}

func (s *memStore) list(q *wire.Request, r *wire.Reply) {
	from := blockKey{q.Chunk, q.Layer, q.Block}
	for k, b := range s.blocks {
		if q.Kind == wire.Newer && b.en.Version > q.Version && compareKeys(k, from) >= 0 ||
			q.Kind == wire.List && k.chunk == q.Chunk && k.block >= q.Block && k.block < q.Block+ids.Block(q.Count) {
			r.Entries = append(r.Entries, b.en)
		}
	}
	slices.SortFunc(r.Entries, func(a, b wire.Entry) int {
		return compareKeys(blockKey{a.Chunk, a.Layer, a.Block}, blockKey{b.Chunk, b.Layer, b.Block})
	})
	if q.Kind == wire.Newer && len(r.Entries) > s.page {
		r.Entries, r.Flags = r.Entries[:s.page], r.Flags|wire.FlagMore
	}
}

func compareKeys(a, b blockKey) int {
	return cmp.Or(cmp.Compare(a.chunk, b.chunk), cmp.Compare(a.layer, b.layer), cmp.Compare(a.block, b.block))
}

func (s *memStore) install(q *wire.Request, r *wire.Reply) {
	data := q.Data
	if s.refuses(q) {
		r.Status = status.NoSpace
		return
	}
	for _, en := range q.Entries {
		b := memBlock{en: en}
		if en.Kind == wire.EntryData {
			b.data, data = bytes.Clone(data[:ids.BlockSize]), data[ids.BlockSize:]
			if wire.SealedSum(q.Volume, en.Chunk, en.Layer, en.Block, en.Version, b.data, en.Tag) != en.Sum {
				r.Status = status.Corrupt
				return
			}
		}
		for at := en.Block; at < en.End(); at++ {
			b.en = subrange(en, at, at+1)
			if k := (blockKey{en.Chunk, en.Layer, at}); !s.gone(en.Layer) && s.blocks[k].en.Version < q.Limit {
				s.put(k, b)
			}
		}
	}
}
