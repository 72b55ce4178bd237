// This file loads a checkpoint from the index area. It reads no page: each is validated when it is fetched.

package store

import (
	"cmp"
	"maps"
	"math"
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// journalLoader accumulates what the records of a journal say. Its chunks do not belong to the store yet,
// because later records may remove them.
type journalLoader struct {
	s      *Store
	vols   map[ids.VolumeID]*vol
	chunks map[pageKey]*loadedChunk
}

// loadedChunk is a chunk and the changes that it has yet to get. One by one, each would miss the CPU's
// caches several times.
type loadedChunk struct {
	*chunk
	changes []byte // valid records, without their byte and key
}

// loadCheckpoint fills the index from a checkpoint. It returns errCheckpoint if that is damaged.
func (s *Store) loadCheckpoint(r root) error {
	if !s.isBlob(r.manifest.blob) {
		return errCheckpoint
	}
	b, err := s.readBlob(r.manifest.blob, r.manifest.matches)
	if err != nil {
		return err
	}
	pieces, counters, ok := s.decodeManifest(b)
	if !ok {
		return errCheckpoint
	}
	l := newJournalLoader(s)
	if err := s.readBlobs(pieces, l.apply); err != nil {
		return err
	}
	ok = l.finish(r.from) && s.decodeCompression(counters)
	for _, at := range append(pieces, r.manifest) {
		ok = ok && s.adoptBlob(at.blob)
	}
	if !ok {
		return errCheckpoint
	}
	return nil
}

func newJournalLoader(s *Store) *journalLoader {
	return &journalLoader{s, map[ids.VolumeID]*vol{}, map[pageKey]*loadedChunk{}}
}

// isBlob reports whether a range lies in one segment, after its first block.
func (s *Store) isBlob(b blob) bool {
	if b.size == 0 || b.off < offset(logStart) || b.off >= offset(s.super.blocks()) {
		return false
	}
	g := s.segmentOf(b)
	return b.off >= offset(s.locate(g, 1)) && b.off+int64(b.size) <= offset(s.locate(g, s.super.segBlocks))
}

// adoptBlob adds a blob's segment to the area. It fails if the log has that segment.
func (s *Store) adoptBlob(b blob) bool {
	g := s.segmentOf(b)
	if g.gen != 0 {
		return false
	}
	if g.state != segIndex {
		s.claimForArea(g)
	}
	off, size := b.aligned()
	g.tail = max(g.tail, uint32(uint64(off+int64(size))/blockBytes-s.base(g)))
	return true
}

// apply applies the records of one piece.
func (l *journalLoader) apply(piece []byte) error {
	s, d := l.s, &decoder{b: piece, blocks: l.s.super.blocks()}
	for d.more() {
		switch record := d.byte(); record {
		case recordChange:
			l.change(d)
		case recordRegion:
			l.region(d)
		case recordDead:
			loc, n := d.location(), d.upTo(d.blocks*numbersPerBlock)
			for ; n > 0 && d.require(inLog(loc, n, d.blocks)); n-- {
				s.uncount(entry{loc: loc + n - 1, kind: kindData}, 0) // the manifest has the savings
			}
		case recordBitmap, recordLonger:
			l.bitmap(d, record == recordLonger)
		default:
			d.require(false)
		}
	}
	if d.bad {
		return errCheckpoint
	}
	return nil
}

func (l *journalLoader) chunk(d *decoder) *loadedChunk {
	k := pageKey{volume: ids.VolumeID(d.number()), chunk: ids.ChunkID(d.number()), layer: ids.LayerID(d.upTo(math.MaxUint32))}
	c := l.chunks[k]
	if d.require(k.volume != 0 && k.chunk != 0); c == nil {
		if l.vols[k.volume] == nil {
			l.vols[k.volume] = &vol{id: k.volume}
		}
		c = &loadedChunk{chunk: &chunk{v: l.vols[k.volume], id: k.chunk, layer: k.layer}}
		l.chunks[k] = c
	}
	return c
}

func (l *journalLoader) change(d *decoder) {
	c := l.chunk(d)
	record := d.b
	d.require(d.byte() <= pageBlocks)
	var w pageChange
	if d.change(&w, 0, maxChunkBlocks); d.bad {
		return
	}
	if c.changes = append(c.changes, record[:len(record)-len(d.b)]...); w.kind == kindData {
		w.places = nil // the manifest has the savings
		l.s.count(&w)
	}
}

// updated applies the changes of a chunk.
func (l *journalLoader) updated(c *loadedChunk) *chunk {
	var w pageChange
	for d := (decoder{b: c.changes, blocks: l.s.super.blocks()}); d.more(); {
		data := d.byte()
		n, unsettled := d.change(&w, 0, maxChunkBlocks)
		var set blockSet
		if unsettled {
			set = allBlocks
		}
		i, r := l.s.idx.addPage(c.chunk, n)
		l.s.idx.put(r, i, &w, set)
		c.pages[i].data = data
	}
	c.changes = nil
	return c.chunk
}

func (l *journalLoader) bitmap(d *decoder, longer bool) {
	s := l.s
	g, n := s.segs[d.upTo(uint64(len(s.segs)-1))], s.super.bitmapWords()
	if longer {
		n = int(d.upTo(uint64(n) * (1 + numbersPerBlock)))
	}
	d.require(n >= s.super.bitmapWords())
	words := d.bytes(8 * n)
	if d.bad {
		return
	}
	g.bitmap, g.live = make([]uint64, len(words)/8), 0
	for i := range g.bitmap {
		g.bitmap[i] = le.Uint64(words[8*i:])
		g.live += uint32(bits.OnesCount64(g.bitmap[i]))
	}
}

func (l *journalLoader) region(d *decoder) {
	x, c := &l.s.idx, l.updated(l.chunk(d))
	n, pages := uint32(d.upTo(maxChunkBlocks/regionBlocks-1)), le.Uint32(d.bytes(4))
	if k, ok := c.findRegion(n); ok {
		x.removeRegion(c.regions[k])
	}
	if pages == 0 {
		return
	}
	c.v.tagged = d.byte() != 0 || c.v.tagged
	_, r := x.addPage(c, n*regionPages+uint32(bits.TrailingZeros32(pages)))
	at := blob{int64(d.upTo(math.MaxInt64)), uint32(d.upTo(maxRegionBytes))}
	if !d.require(at.size == 0 || l.s.isBlob(at)) {
		return
	}
	r.blob, r.asOf, r.baseTop = at, d.number(), ids.Version(d.number())
	var p summary
	var b base
	for end := uint32(0); pages != 0 && !d.bad; pages &= pages - 1 {
		if f := d.byte(); f != samePage {
			p, b = d.summary(form(f))
		}
		if b.form != baseUniform {
			d.require(b.ref.offset() >= end && b.ref.size() > 0)
			end = b.ref.offset() + b.ref.size()
		}
		if i, _ := x.addPage(c, n*regionPages+uint32(bits.TrailingZeros32(pages))); d.require(end <= at.size) {
			c.pages[i].top, c.pages[i].data = p.top, p.data
			x.setBase(c, i, b)
		}
	}
	l.deltas(d, r)
}

func (d *decoder) summary(f form) (p summary, b base) {
	p.top, p.data = ids.Version(d.number()), d.byte()
	if d.require(f <= baseMixed && p.data <= pageBlocks); f == baseUniform {
		e := entry{kind: kind(d.byte()), version: ids.Version(d.number()), loc: d.location()}
		d.require(e.kind <= kindPoison && e.kind != kindData && !isCompressed(e.loc))
		return p, uniformBase(e)
	}
	if b = (base{form: f, ref: pageSlice(d.upTo(math.MaxUint32))}); f != baseFull {
		b.details = blockSet{le.Uint64(d.bytes(8)), le.Uint64(d.bytes(8))}
	}
	return p, b
}

// deltas reads the deltas of a region that has none.
func (l *journalLoader) deltas(d *decoder, r *region) {
	x, count := &l.s.idx, int(d.upTo(regionBlocks))
	x.splice(r, 0, 0, count, false)
	var w pageChange
	for k, next := 0, uint32(0); k < count; {
		page, unsettled := d.change(&w, next, regionBlocks)
		if _, exists := r.c.find(r.n*regionPages + page); !d.require(exists && k+int(w.n) <= count) {
			return
		}
		if w.tags != nil {
			x.splice(r, 0, 0, 0, true)
		} else if w.places != nil {
			x.setPlaces(r, k, &w)
		}
		for j := range w.n {
			r.deltas[k] = delta{block: uint16(page*pageBlocks + w.first + j), unsettled: unsettled}
			if r.deltas[k].set(w.entryAt(j)); unsettled {
				r.unsettled++
				x.unsettled++
			}
			if w.tags != nil {
				r.tags[k] = w.tagAt(j)
			}
			k++
		}
		next = page*pageBlocks + w.first + w.n
	}
	x.enqueue(r)
}

// finish hands the chunks to the store, and reports whether they fit its log. The counters of segments that
// were freed after from are reset, and their entries lose their locations: the replay replaces them all.
func (l *journalLoader) finish(from uint64) bool {
	s, reset := l.s, false
	keys := slices.SortedFunc(maps.Keys(l.chunks), pageKey.compare)
	for _, k := range keys { // before any blob is counted
		l.updated(l.chunks[k])
	}
	for _, g := range s.segs {
		if g.gen == 0 || g.gen > from {
			reset = reset || g.live > 0 || g.marks > 0
			g.bitmap, g.live, g.marks, g.markRecords = nil, 0, 0, 0
		}
	}
	for _, k := range keys {
		c := l.chunks[k].chunk
		if len(c.pages) == 0 {
			continue
		}
		v := s.vol(k.volume)
		v.tagged, c.v = v.tagged || c.v.tagged, v
		v.add(c)
		for i := range c.pages {
			data := c.pages[i].data
			v.high, c.pages[i].data = max(v.high, c.pages[i].top), 0
			s.countData(c, i, int32(data))
		}
		for _, r := range c.regions {
			if !l.finishRegion(r, from, reset) {
				return false
			}
		}
	}
	return true
}

func (l *journalLoader) finishRegion(r *region, from uint64, reset bool) bool {
	s, at := l.s, r.blob
	if r.blob = (blob{}); at.size > 0 && !s.adoptBlob(at) {
		return false
	}
	s.setBlob(r, at)
	for i, j := r.positions(); i < j; i++ {
		b := r.c.baseAt(i)
		if b.form != baseUniform {
			continue
		}
		if e := b.one(); reset && !s.sameUse(e.loc, from) {
			e.loc = 0
			s.idx.setBase(r.c, i, uniformBase(e))
		}
		for k, hi := r.deltasOf(uint32(r.c.pages[i].n), 0, pageBlocks); k < hi && r.unsettled > 0; k++ {
			s.idx.settle(r, k)
		}
	}
	for k := 0; reset && k < len(r.deltas); k++ {
		if e := r.deltas[k].entry(); !s.sameUse(e.loc, from) {
			e.loc = 0
			r.deltas[k].set(e)
		}
	}
	return true
}

func (k pageKey) compare(o pageKey) int {
	return cmp.Or(cmp.Compare(k.volume, o.volume), cmp.Compare(k.chunk, o.chunk), cmp.Compare(k.layer, o.layer), cmp.Compare(k.n, o.n))
}

// pageKey names a page.
type pageKey struct {
	volume ids.VolumeID
	chunk  ids.ChunkID
	layer  ids.LayerID
	n      uint32
}
