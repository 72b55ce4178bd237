// This file implements the index, which maps each block to its newest record in the log.

package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	// maxChunkBlocks limits a chunk to 1 GiB.
	maxChunkBlocks = 1 << 18
	pageBlocks     = 128
)

// entry locates the newest record of a block.
type entry struct {
	version ids.Version
	loc     uint64 // disk block of the data, or of the batch with the record; 0 if never written
	sum     uint32
	kind    kind
}

// slots holds the entries of one page as parallel arrays, to avoid padding.
type slots struct {
	version [pageBlocks]ids.Version
	loc     [pageBlocks]uint32
	sum     [pageBlocks]uint32
	kind    [pageBlocks]packedKind
}

// packedKind holds an entry's kind in its two low bits, and bits 32 to 37 of its location above them.
type packedKind uint8

func (e entry) packedKind() packedKind { return packedKind(e.kind) | packedKind(e.loc>>32)<<2 }

func (k packedKind) kind() kind { return kind(k & 3) }

// loc completes the low 32 bits of a location.
func (k packedKind) loc(low uint32) uint64 { return uint64(k>>2)<<32 | uint64(low) }

// page indexes pageBlocks consecutive blocks. It is in one of three states: uniform (slots is nil
// and all entries equal one), resident (slots is set) or evicted (the entries are only in Pages).
type page struct {
	c       *chunk
	n       uint32 // block / pageBlocks
	slots   *slots
	tags    *[pageBlocks]wire.Tag // nil if no block is encrypted; otherwise slots is set too
	one     entry                 // every entry of a uniform page; never data. See also evict.
	top     ids.Version           // ≥ every version in the page
	hash    uint64                // of the last saved content, if known
	evicted bool
	known   bool // it was saved to Pages and not deleted since
	clean   bool // Pages has the current entries
	queue   bool // queued to be saved
	dead    bool // dropped
	used    bool // touched since the clock hand passed
}

// chunk is one layer of one chunk of a volume.
type chunk struct {
	v     *vol
	id    ids.ChunkID
	layer ids.LayerID
	live  uint32  // data blocks
	pages []*page // indexed by n; nil if never written

	ragged bool // on the defragmenter's list
}

// vol is the store's state for one volume.
type vol struct {
	id          ids.VolumeID
	epoch       ids.Epoch   // sealed epoch
	durable     ids.Version // highest durable version received
	logged      ids.Version // highest durable version in the log, ≤ durable
	intact      bool
	tagged      bool        // some block has or had a tag; if false, tag lookups are skipped
	high        ids.Version // ≥ every version ever held
	live        uint64      // data blocks
	chunks      map[chunkKey]*chunk
	order       []*chunk               // sorted by (id, layer)
	distinct    int64                  // chunk IDs in order
	last        *chunk                 // most recently looked up
	generations map[ids.ChunkID]uint64 // for chunks named by frozen requests (Store.generationOf)
	sealer      wire.Sink              // connection of the last Seal; nil if none since Open
	sealed      uint32                 // that Seal's sequence number within the epoch's writer
	writer      [2]uint64              // the epoch's writer; zero if not received since Open

	lastLayer ids.LayerID // highest layer ID ever received
	marks     []layerMark // live layers up to lastLayer; empty if no list was received
	packed    []byte      // the list, if it is long (long_list.go)

	chains     map[ids.LayerID]*longChain // by the layer above them (long_chain.go)
	chainsUpTo ids.LayerID                // ≥ every layer in chains
}

type chunkKey struct {
	id    ids.ChunkID
	layer ids.LayerID
}

func (c *chunk) compare(o chunkKey) int {
	return cmp.Or(cmp.Compare(c.id, o.id), cmp.Compare(c.layer, o.layer))
}

// chunk returns a layer of a chunk. If it does not exist, chunk creates it if create is set and
// returns nil otherwise.
func (v *vol) chunk(id ids.ChunkID, layer ids.LayerID, create bool) *chunk {
	if v.last != nil && v.last.id == id && v.last.layer == layer {
		return v.last
	}
	k := chunkKey{id, layer}
	c := v.chunks[k]
	if c == nil && create {
		c = &chunk{v: v, id: id, layer: layer}
		v.chunks[k] = c
		i, _ := slices.BinarySearchFunc(v.order, k, (*chunk).compare)
		if !v.adjoins(i, id) {
			v.distinct++
		}
		v.order = slices.Insert(v.order, i, c)
	}
	if c != nil {
		v.last = c
	}
	return c
}

// chunkOf returns a layer of a chunk, or nil if the store does not have it.
func (s *Store) chunkOf(v ids.VolumeID, c ids.ChunkID, l ids.LayerID) *chunk {
	if v := s.vols[v]; v != nil {
		return v.chunk(c, l, false)
	}
	return nil
}

// forget removes the matching chunks from the volume and returns them.
func (v *vol) forget(match func(*chunk) bool) []*chunk {
	var gone []*chunk
	v.order = slices.DeleteFunc(v.order, func(c *chunk) bool {
		if !match(c) {
			return false
		}
		gone = append(gone, c)
		delete(v.chunks, chunkKey{c.id, c.layer})
		return true
	})
	v.last, v.distinct = nil, 0
	for i, c := range v.order {
		if i == 0 || v.order[i-1].id != c.id {
			v.distinct++
		}
	}
	v.forgetChains()
	return gone
}

// index manages the pages in memory. It evicts saved pages to keep held below limit, and admits no
// change while held is a quarter above it. Without Pages, everything stays in memory.
//
// A changed page is queued once. take builds a batch from the oldest queued pages, and saved
// completes it. count and sum describe the content of Pages once the batch in flight is saved.
type index struct {
	limit    int64
	pages    Pages
	mark     uint64  // the store's mark
	blocks   uint64  // size of the disk
	ring     []*page // the resident pages, in clock order
	withTags int     // resident pages that have tags
	hand     int
	misses   uint64 // pages fetched

	existing    int64 // pages in any state
	reserved    int64 // see reservePages
	maxExisting int64 // see Store.LimitMemory; 0 for no limit

	queue     []*page    // dirty pages, oldest change first
	deletions []deletion // dropped pages; deleted before any page in queue is saved
	batch     []*page    // pages in flight
	deleting  []deletion // deletions in flight
	busy      bool
	broken    error  // error of the last batch, until the next retry
	failing   bool   // the last batch failed
	at        uint64 // version of the last batch
	count     uint64 // number of pages
	sum       uint64 // sum of their hashes

	pagesOut, deletionsOut uint64 // totals taken from queue and deletions
}

// deletion is a page to delete from Pages. counted is set if count and sum include it.
type deletion struct {
	key     []byte
	hash    uint64
	counted bool
}

// page returns page n of c, resident or uniform. It returns nil if the page does not exist and
// create is false.
func (x *index) page(c *chunk, n uint32, create bool) (*page, error) {
	if n >= uint32(len(c.pages)) || c.pages[n] == nil {
		if !create {
			return nil, nil
		}
		c.place(n)
		c.pages[n] = &page{c: c, n: n}
		x.existing++
	}
	p := c.pages[n]
	p.used = true
	if !p.evicted {
		return p, nil
	}
	key := p.key()
	b, err := x.pages.Get(key)
	if err != nil {
		return nil, status.Errorf(status.IO, "fetch an index page: %w", err)
	}
	if pageHash(x.mark, key, b) != p.hash { // damaged or outdated
		return nil, errPage
	}
	if err := p.decode(key, b, x.blocks); err != nil {
		return nil, err
	}
	p.evicted = false
	x.misses++
	x.addResident(p)
	return p, nil
}

// addResident adds a page that has been loaded to the clock ring.
func (x *index) addResident(p *page) {
	x.ring = append(x.ring, p)
	if p.tags != nil {
		x.withTags++
		p.c.v.tagged = true
	}
}

// free releases a page's memory.
func (x *index) free(p *page) {
	if p.slots = nil; p.tags != nil {
		p.tags = nil
		x.withTags--
	}
}

// evict frees a resident page that Pages has. The page remembers which blocks it has, in fields
// that only a uniform page needs, so that reads of other blocks do not fetch it.
func (x *index) evict(p *page) {
	filled := p.filled()
	p.one.version, p.one.loc = ids.Version(filled[0]), filled[1]
	x.free(p)
	p.evicted = true
}

// filled returns the blocks of a page that are not holes.
func (p *page) filled() (set blockSet) {
	switch {
	case p.slots != nil:
		for i, k := range &p.slots.kind {
			set[i/64] |= uint64(min(k.kind(), 1)) << (i % 64) // kindHole is 0
		}
		return set
	case p.evicted:
		return blockSet{uint64(p.one.version), p.one.loc}
	case p.one.kind == kindHole:
		return blockSet{}
	}
	return allBlocks
}

// held returns the bytes used by resident pages.
func (x *index) held() int64 { return int64(len(x.ring))*pageBytes + int64(x.withTags)*tagsBytes }

// place extends c.pages to include page n.
func (c *chunk) place(n uint32) {
	for n >= uint32(len(c.pages)) {
		c.pages = append(c.pages, nil)
	}
}

// holds reports whether data matches the block's checksum in the index.
func (c *chunk) holds(b ids.Block, e *entry, tag wire.Tag, data []byte) bool {
	return wire.SealedSum(c.v.id, c.id, c.layer, b, e.version, data, tag) == e.sum
}

// get returns the entry of one block.
func (x *index) get(c *chunk, b ids.Block) (entry, error) {
	p, err := x.page(c, uint32(b)/pageBlocks, false)
	if p == nil || err != nil {
		return entry{}, err
	}
	return p.at(uint32(b) % pageBlocks), nil
}

// tag returns the tag of one block, which is zero if the block is unencrypted.
func (x *index) tag(c *chunk, b ids.Block) (wire.Tag, error) {
	if !c.v.tagged {
		return wire.Tag{}, nil
	}
	p, err := x.page(c, uint32(b)/pageBlocks, false)
	if p == nil || err != nil {
		return wire.Tag{}, err
	}
	return p.tag(uint32(b) % pageBlocks), nil
}

// tags returns the tags of consecutive blocks.
func (x *index) tags(c *chunk, b ids.Block, n int) (out tags, err error) {
	for i := 0; i < n && c.v.tagged; i++ {
		t, err := x.tag(c, b+ids.Block(i))
		if err != nil {
			return nil, err
		}
		if out == nil && t != (wire.Tag{}) {
			out = make(tags, n)
		}
		if out != nil {
			out[i] = t
		}
	}
	return out, nil
}

func (p *page) tag(i uint32) wire.Tag {
	if p.tags == nil {
		return wire.Tag{}
	}
	return p.tags[i]
}

func (p *page) at(i uint32) entry {
	if p.slots == nil {
		return p.one
	}
	s := p.slots
	return entry{s.version[i], s.kind[i].loc(s.loc[i]), s.sum[i], s.kind[i].kind()}
}

// put sets one entry of a resident page.
func (s *slots) put(i uint32, e entry) {
	s.version[i], s.loc[i], s.sum[i], s.kind[i] = e.version, uint32(e.loc), e.sum, e.packedKind()
}

// set changes entry i of p.
func (x *index) set(p *page, i uint32, e entry) {
	if p.slots == nil {
		p.slots = &slots{}
		for j := range uint32(pageBlocks) {
			p.slots.put(j, p.one)
		}
		x.ring = append(x.ring, p)
	}
	p.slots.put(i, e)
	p.top = max(p.top, e.version)
	x.changed(p)
}

// setTags copies the tags of r, starting at its block i, to n blocks of a page that were just set.
func (x *index) setTags(p *page, first, n uint32, r *record, i uint32) {
	if p.tags == nil {
		if !r.tagged() {
			return
		}
		p.tags = new([pageBlocks]wire.Tag)
		x.withTags++
		p.c.v.tagged = true
	}
	for j := range n {
		p.tags[first+j] = r.tag(i + j)
	}
}

// fill sets every entry of the page to e.
func (x *index) fill(p *page, e entry) {
	x.free(p) // trim removes it from the ring
	p.one = e
	p.top = max(p.top, e.version)
	x.changed(p)
}

// changed queues a page to be saved.
func (x *index) changed(p *page) {
	p.clean = false
	if !p.queue && x.pages != nil {
		p.queue = true
		x.queue = append(x.queue, p)
	}
}

// drop discards a page.
func (x *index) drop(p *page) {
	x.free(p)
	p.dead = true
	x.existing--
	if p.known {
		x.deletions = append(x.deletions, deletion{p.key(), p.hash, true})
	}
}

// over reports whether resident pages exceed the limit.
func (x *index) over() bool { return x.pages != nil && x.held() > x.limit }

// full reports whether changes must wait until pages are saved. While saving fails, new blocks are
// rejected (see short), and overwrites may use much more memory before they wait too.
func (x *index) full() bool {
	most := x.limit + x.limit/4
	if x.failing {
		most = max(most, x.limit+(unsavedLimits-1)*min(x.limit, DefaultIndexBytes))
	}
	return x.pages != nil && x.held()-64*pageBytes > most && (x.busy || len(x.queue) > 0)
}

// unsavedLimits is the multiple of its limit that the index may use while no page can be saved. A
// large index gets less, because the machine would not have that much memory to spare.
const unsavedLimits = 8

// short reports whether new blocks must be rejected, because pages cannot be saved and memory is
// exhausted.
func (x *index) short() bool { return x.failing && x.over() }

// trim evicts clean, unused pages with the clock algorithm, until the rest fit or the hand has
// advanced by steps. It runs between requests, so no page is evicted while in use.
func (x *index) trim(steps int) {
	if x.pages == nil {
		x.compact()
		return
	}
	for ; steps > 0 && x.held() > x.limit; steps-- {
		x.hand %= len(x.ring)
		p := x.ring[x.hand]
		switch {
		case p.slots == nil: // became uniform or was dropped
		case p.used, !p.clean:
			p.used = false
			x.hand++
			continue
		default:
			x.evict(p)
		}
		last := len(x.ring) - 1
		x.ring[x.hand] = x.ring[last]
		x.ring[last] = nil
		x.ring = x.ring[:last]
	}
}

// trimSteps is how far the clock hand moves after a request.
const trimSteps = 256

// round returns enough steps to find every evictable page.
func (x *index) round() int { return 2*len(x.ring) + 1 }

// compact occasionally removes non-resident pages from the ring. Without Pages, nothing else does.
func (x *index) compact() {
	if x.hand++; x.hand > 2*len(x.ring)+64 {
		x.hand = 0
		x.ring = slices.DeleteFunc(x.ring, func(p *page) bool { return p.slots == nil })
	}
}

// take builds the next batch of at most n pages and assigns it a version. Deletions go first, in
// batches of their own, because a page with the same key may be recreated.
func (x *index) take(n int) []SavedPage {
	batch := make([]SavedPage, 0, min(n, max(len(x.deletions), len(x.queue))))
	x.batch, x.deleting = x.batch[:0], nil
	if m := min(n, len(x.deletions)); m > 0 {
		x.deleting, x.deletions = x.deletions[:m:m], x.deletions[m:]
		x.deletionsOut += uint64(m)
		for _, g := range x.deleting {
			if g.counted {
				x.sum -= g.hash
				x.count--
			}
			batch = append(batch, SavedPage{Key: g.key})
		}
	}
	for len(x.deleting) == 0 && len(x.queue) > 0 && len(batch) < n {
		p := x.queue[0]
		x.queue[0] = nil
		x.queue = x.queue[1:]
		x.pagesOut++
		p.queue = false
		if !p.dead {
			batch = append(batch, x.encode(p))
		}
	}
	x.busy = true
	x.at++
	return batch
}

func (x *index) encode(p *page) SavedPage {
	key := p.key()
	s := SavedPage{key, p.encode(key)}
	if p.known {
		x.sum -= p.hash
		x.count--
	}
	p.hash, p.known = pageHash(x.mark, s.Key, s.Page), true
	x.sum += p.hash
	x.count++
	x.batch = append(x.batch, p)
	return s
}

// saved completes the batch in flight. If it failed, its pages are queued again.
func (x *index) saved(err error) {
	x.busy, x.broken, x.failing = false, err, err != nil
	if err != nil {
		for i := range x.deleting {
			x.deleting[i].counted = false
		}
		x.deletions = append(x.deleting, x.deletions...)
	}
	for i, p := range x.batch {
		if p.clean = err == nil && !p.queue; err != nil && !p.dead {
			x.changed(p)
		}
		x.batch[i] = nil
	}
	x.deleting = nil
}
