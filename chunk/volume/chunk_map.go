package volume

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file implements the chunk map. A 1 PiB volume has 16 million chunks, nearly all of them
// idle, so the engine spends only 56 bytes per chunk: chunks with the same replica placement share
// one layout. Questions that depend only on placement (does each chunk have enough replicas, is one
// of them in sync) are answered from the layouts, of which there are few.

// chunk is a chunk that is allocated or being allocated.
type chunk struct {
	*layout
	id     ids.ChunkID // 0 while being allocated
	index  ids.ChunkIndex
	giving int32  // 1 + index of a replica whose removal was requested and may have been committed; 0: none
	jobs   []*job // in flight or merging; bounded by the operations in flight
}

// members returns the chunk's replicas. Like activeJobs, it returns nil for a nil (unallocated)
// chunk.
func (c *chunk) members() []*replica {
	if c == nil {
		return nil
	}
	return c.replicas
}

func (c *chunk) activeJobs() []*job {
	if c == nil {
		return nil
	}
	return c.jobs
}

// layout is the replica placement of one or more chunks. Chunks share a layout until the placement
// of one of them changes (Engine.unshare).
type layout struct {
	replicas  []*replica  // position = bit in job.need and job.have; e.vacant where a replica has left
	backfills []*backfill // by position: the replica is being built and does not count yet; nil: it counts
	users     int         // number of chunks with this layout
	key       layoutKey   // set if shared
	shared    bool        // other chunks may use it too
	due       bool        // planRelocations found that its chunks may need a move
}

// layoutKey identifies a shared layout by the indexes of its replicas, plus 1.
type layoutKey [maxReplicas]uint16

// unplaced is the layout of chunks that are being allocated. All engines share it.
var unplaced = &layout{shared: true}

// noBackfills backs the backfills slice of every shared layout. It is never written.
var noBackfills [maxReplicas]*backfill

// layoutOf returns the shared layout for a chunk with complete replicas on hold.
func (e *Engine) layoutOf(hold []*replica) *layout {
	var k layoutKey
	for i, r := range hold {
		k[i] = uint16(r.index + 1)
	}
	l := e.layouts[k]
	if l == nil {
		l = &layout{replicas: slices.Clone(hold), backfills: noBackfills[:len(hold)], key: k, shared: true}
		e.layouts[k] = l
		e.allLayouts = append(e.allLayouts, l)
	}
	return l
}

// setLayout switches the chunk to layout l.
func (c *chunk) setLayout(l *layout) {
	if c.layout != unplaced {
		c.users--
	}
	if c.layout = l; l != unplaced {
		l.users++
	}
}

// unshare gives a chunk a private layout, which may then be modified.
func (e *Engine) unshare(c *chunk) {
	if c.shared {
		l := &layout{replicas: slices.Clone(c.replicas), backfills: slices.Clone(c.backfills)}
		c.setLayout(l)
		e.allLayouts = append(e.allLayouts, l)
	}
}

// layoutsInUse returns the layouts in creation order, and discards those that no chunk uses.
func (e *Engine) layoutsInUse() []*layout {
	e.allLayouts = slices.DeleteFunc(e.allLayouts, func(l *layout) bool {
		if l.users > 0 {
			return false
		}
		if l.shared {
			delete(e.layouts, l.key)
		}
		return true
	})
	return e.allLayouts
}

// firstChunkWith returns the first chunk that has layout l.
func (e *Engine) firstChunkWith(l *layout) *chunk {
	for c := range e.chunks.all() {
		if c.layout == l {
			return c
		}
	}
	return nil
}

// table holds a volume's chunks by index. The zero value is empty.
type table struct {
	leaves []*leaf // each covers leafChunks indexes; nil: none of them is allocated
	header *chunk  // at ids.HeaderChunk, far beyond all others; nil: none
	count  int
	byID   []*chunk // sorted by id, for withID; nil: must be rebuilt. May include dropped chunks
}

const leafChunks = 256

type leaf [leafChunks]*chunk

// at returns the chunk at an index, or nil.
func (t *table) at(i ids.ChunkIndex) *chunk {
	if n := int(i / leafChunks); n < len(t.leaves) && t.leaves[n] != nil {
		return t.leaves[n][i%leafChunks]
	}
	if i == ids.HeaderChunk {
		return t.header
	}
	return nil
}

// add inserts a new chunk at an unused index.
func (t *table) add(i ids.ChunkIndex) *chunk {
	t.count++
	c := &chunk{layout: unplaced, index: i}
	if i == ids.HeaderChunk {
		t.header = c
		return c
	}
	n := int(i / leafChunks)
	if n >= len(t.leaves) {
		t.leaves = append(t.leaves, make([]*leaf, n+1-len(t.leaves))...)
	}
	if t.leaves[n] == nil {
		t.leaves[n] = &leaf{}
	}
	t.leaves[n][i%leafChunks] = c
	return c
}

// drop removes a chunk. Remaining references to it see a chunk without replicas.
func (t *table) drop(i ids.ChunkIndex) {
	if c := t.at(i); c != nil {
		c.setLayout(unplaced)
		if t.count--; i == ids.HeaderChunk {
			t.header = nil
		} else {
			t.leaves[i/leafChunks][i%leafChunks] = nil
		}
	}
}

// name assigns a chunk its id.
func (t *table) name(c *chunk, id ids.ChunkID) {
	c.id = id
	switch n := len(t.byID); {
	case t.byID == nil:
	case n == 0 || t.byID[n-1].id < id: // the usual case, since ids are never reused
		t.byID = append(t.byID, c)
	default:
		t.byID = nil
	}
}

// searchID returns the position of an id in byID, or else that of the next id.
func (t *table) searchID(id ids.ChunkID) (int, bool) {
	compare := func(c *chunk, id ids.ChunkID) int { return cmp.Compare(c.id, id) }
	if t.byID == nil {
		t.byID = make([]*chunk, 0, t.count)
		for c := range t.all() {
			if c.id != 0 {
				t.byID = append(t.byID, c)
			}
		}
		slices.SortFunc(t.byID, func(a, b *chunk) int { return compare(a, b.id) })
	}
	return slices.BinarySearchFunc(t.byID, id, compare)
}

// firstByID returns the matching chunk with the lowest id at or above from, or nil.
func (t *table) firstByID(from ids.ChunkID, match func(*chunk) bool) *chunk {
	i, _ := t.searchID(from)
	for _, c := range t.byID[i:] {
		if t.at(c.index) == c && match(c) {
			return c
		}
	}
	return nil
}

// withID returns the chunk with an id, or nil.
func (t *table) withID(id ids.ChunkID) *chunk {
	i, ok := t.searchID(id)
	if !ok || t.at(t.byID[i].index) != t.byID[i] {
		return nil
	}
	return t.byID[i]
}

// all yields every chunk in index order. The engine's behavior never depends on any other order.
func (t *table) all() iter.Seq[*chunk] { return t.from(0) }

// list returns every chunk in index order.
func (t *table) list() []*chunk { return slices.Collect(t.all()) }

// from yields every chunk at or after an index.
func (t *table) from(first ids.ChunkIndex) iter.Seq[*chunk] {
	return func(yield func(*chunk) bool) {
		for n := int(first / leafChunks); n < len(t.leaves); n++ {
			if t.leaves[n] == nil {
				continue
			}
			for _, c := range t.leaves[n] {
				if c != nil && c.index >= first && !yield(c) {
					return
				}
			}
		}
		if t.header != nil {
			yield(t.header)
		}
	}
}

// next returns the first chunk at or after an index, wrapping around at the end. It returns nil if
// the table is empty.
func (t *table) next(i ids.ChunkIndex) *chunk {
	for c := range t.from(i) {
		return c
	}
	for c := range t.all() {
		return c
	}
	return nil
}

// Map carries a chunk map from the metadata service to an engine. It stores runs of chunks with the
// same placement. The zero value is empty.
type Map struct {
	runs        []mapped // sorted by index
	places      [][][]byte
	numbers     map[string]uint32 // index into places, keyed by the concatenated store ids
	backfilling map[ids.ChunkIndex][]*pb.Filling
}

// mapped is a run of count chunks with consecutive indexes and ids.
type mapped struct {
	id    ids.ChunkID
	index ids.ChunkIndex
	count uint32
	place uint32
}

// MapOf returns the Map of cs, which must be sorted by index.
func MapOf(cs []*pb.Chunk) *Map {
	m := &Map{}
	for _, c := range cs {
		m.Add(c, 1)
	}
	return m
}

// Add appends count chunks: c, and those that follow it with the same placement and consecutive
// indexes and ids. The index of c must be above all earlier ones.
func (m *Map) Add(c *pb.Chunk, count uint32) {
	var buf [8 * len(ids.StoreID{})]byte
	name := buf[:0]
	for _, s := range c.Stores {
		name = append(name, s...)
	}
	n, ok := m.numbers[string(name)]
	if !ok {
		if m.numbers == nil {
			m.numbers = map[string]uint32{}
		}
		n = uint32(len(m.places))
		m.numbers[string(name)], m.places = n, append(m.places, c.Stores)
	}
	x := mapped{ids.ChunkID(c.Id), ids.ChunkIndex(c.Index), count, n}
	if k := len(m.runs) - 1; k >= 0 && len(c.Filling) == 0 && m.backfilling[m.runs[k].index] == nil && m.runs[k].before(x) {
		m.runs[k].count += count
		return
	}
	m.runs = append(m.runs, x)
	if len(c.Filling) > 0 {
		if m.backfilling == nil {
			m.backfilling = map[ids.ChunkIndex][]*pb.Filling{}
		}
		m.backfilling[x.index] = c.Filling
	}
}

// before reports whether x continues the run r.
func (r mapped) before(x mapped) bool {
	return r.place == x.place && r.index+ids.ChunkIndex(r.count) == x.index && r.id+ids.ChunkID(r.count) == x.id
}

// has reports whether the map contains c at its index.
func (m *Map) has(c *chunk) bool {
	i, exact := slices.BinarySearchFunc(m.runs, c.index, func(x mapped, i ids.ChunkIndex) int { return cmp.Compare(x.index, i) })
	if !exact {
		i--
	}
	if i < 0 {
		return false
	}
	r, by := m.runs[i], uint32(c.index-m.runs[i].index)
	return by < r.count && r.id+ids.ChunkID(by) == c.id
}

// adoptMap loads the initial chunks of a new engine.
func (e *Engine) adoptMap(m *Map) error {
	laid := make([]*layout, len(m.places)) // nil: not used yet
	for _, r := range m.runs {
		backfilling := m.backfilling[r.index]
		for by := range r.count {
			i, id := r.index+ids.ChunkIndex(by), r.id+ids.ChunkID(by)
			if l := laid[r.place]; l != nil && backfilling == nil {
				c := e.chunks.add(i)
				c.id = id
				c.setLayout(l)
				continue
			}
			if err := e.adoptChunk(&pb.Chunk{Index: uint32(i), Id: uint64(id), Stores: m.places[r.place], Filling: backfilling}); err != nil {
				return err
			}
			if backfilling == nil {
				laid[r.place] = e.chunks.at(i).layout
			}
		}
	}
	return nil
}
