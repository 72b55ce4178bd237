// This file keeps the changes that have not been merged into the stored pages.

package store

import (
	"cmp"
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

const (
	regionPages  = 32
	regionBlocks = regionPages * pageBlocks
)

// region is regionPages consecutive pages of a chunk, of which at least one exists. They are stored
// together, and their deltas are merged at once.
type region struct {
	c         *chunk
	n         uint32     // page number / regionPages
	cachedSet pageSet    // the pages in cached
	cached    []*page    // by number
	deltas    []delta    // by block
	tags      []wire.Tag // parallel to deltas, or nil if none is encrypted
	places    places     // likewise, if none is compressed

	blob    blob        // the stored pages
	asOf    uint64      // the LSN at which they were merged
	baseTop ids.Version // ≥ every version in the bases that are not uniform

	unsettled uint16 // deltas
	queued    bool   // in index.changed
	merging   bool   // its pages are being fetched for a merge
	dropped   bool
}

// pageSet has one bit for each page of a region.
type pageSet uint32

func pageBit(n uint32) pageSet { return 1 << (n % regionPages) }

func (s pageSet) count() int { return bits.OnesCount32(uint32(s)) }

// rank returns the number of pages before page n.
func (s pageSet) rank(n uint32) int { return (s & (pageBit(n) - 1)).count() }

// delta is an entry that replaces the one in its page's base.
type delta struct {
	block uint16 // within the region
	kind  packedKind
	// unsettled means that the base's entry is data, which may still count as live because nobody has
	// looked up where it is.
	unsettled bool
	loc, sum  uint32
	version   [2]uint32 // in halves, to avoid padding
}

const deltaBytes = 20

func (d *delta) entry() entry {
	return entry{ids.Version(d.version[1])<<32 | ids.Version(d.version[0]), d.kind.loc(d.loc), d.sum, d.kind.kind()}
}

func (d *delta) set(e entry) {
	d.kind, d.loc, d.sum, d.version = e.packedKind(), uint32(e.loc), e.sum, [2]uint32{uint32(e.version), uint32(e.version >> 32)}
}

// findRegion returns the position of region n, or else that of the next one.
func (c *chunk) findRegion(n uint32) (i int, ok bool) {
	if int(n) < len(c.regions) && c.regions[n].n == n {
		return int(n), true
	}
	return slices.BinarySearchFunc(c.regions, n, func(r *region, n uint32) int { return cmp.Compare(r.n, n) })
}

// regionAt returns the region of the page at position i.
func (c *chunk) regionAt(i int) *region {
	k, _ := c.findRegion(uint32(c.pages[i].n) / regionPages)
	return c.regions[k]
}

// positions returns those of the region's pages, [i, j).
func (r *region) positions() (i, j int) { return r.c.span(ids.Block(r.n*regionBlocks), regionBlocks) }

// cachedPage returns page n or its stub, or nil.
func (r *region) cachedPage(n uint32) *page {
	if r.cachedSet&pageBit(n) == 0 {
		return nil
	}
	return r.cached[r.cachedSet.rank(n)]
}

// resident returns page n if its entries are in memory, or nil.
func (r *region) resident(n uint32) *page {
	if p := r.cachedPage(n); p != nil && !p.stub {
		return p
	}
	return nil
}

// deltasOf returns the positions [lo, hi) of the deltas of count blocks of page n, from block first on.
func (r *region) deltasOf(n, first, count uint32) (lo, hi int) {
	b := uint16(n%regionPages*pageBlocks + first)
	lo = r.firstDelta(int(b))
	for hi = lo; hi < len(r.deltas) && r.deltas[hi].block < b+uint16(count); {
		hi++
	}
	return lo, hi
}

// firstDelta returns the number of deltas before a block of the region. The deltas are seldom in the CPU's cache,
// so its first probes are where the block would be if they were spread evenly. A binary search does the rest.
func (r *region) firstDelta(block int) int {
	n := len(r.deltas)
	lo, hi := max(n-(regionBlocks-block), 0), min(n, block) // blocks are unique
	for probe, guess := 0, block*n/regionBlocks; lo < hi; probe++ {
		at := (lo + hi) / 2
		if probe < guessedProbes {
			at = min(max(guess, lo), hi-1)
		}
		distance := block - int(r.deltas[at].block)
		if guess = at + distance*n/regionBlocks; distance > 0 {
			lo, hi = at+1, min(hi, at+distance)
		} else {
			lo, hi = max(lo, at+distance), at
		}
	}
	return lo
}

const guessedProbes = 6

func (r *region) tag(k int) wire.Tag {
	if r.tags == nil {
		return wire.Tag{}
	}
	return r.tags[k]
}

// overlay applies the deltas of page n to p.
func (r *region) overlay(p *page, n uint32) {
	lo, hi := r.deltasOf(n, 0, pageBlocks)
	if lo == hi {
		return
	}
	p.slots, p.extents = p.expanded(), nil
	for k := lo; k < hi; k++ {
		j := uint32(r.deltas[k].block) % pageBlocks
		p.slots.put(j, r.deltas[k].entry())
		p.setTag(j, r.tag(k))
		p.setPlace(j, r.places.at(k))
	}
}

// deltaMemory returns the memory that the deltas take.
func (r *region) deltaMemory() int64 {
	return int64(cap(r.deltas)*deltaBytes + cap(r.tags)*tagBytes + cap(r.places)*placeBytes)
}

// needsMerge reports whether a merge would save anything.
func (r *region) needsMerge() bool { return len(r.deltas) > 0 }

// addPage returns the position and region of page n, which it creates if necessary.
func (x *index) addPage(c *chunk, n uint32) (int, *region) {
	i, ok := c.find(n)
	if !ok {
		c.insert(i, n)
		x.existing++
	}
	k, ok := c.findRegion(n / regionPages)
	if !ok {
		c.regions = slices.Insert(c.regions, k, &region{c: c, n: n / regionPages})
	}
	return i, c.regions[k]
}

// setBase replaces the base of the page at position i of c.
func (x *index) setBase(c *chunk, i int, b base) {
	x.stored += int64(min(b.form, 1)) - int64(min(c.pages[i].form, 1))
	c.setBase(i, b)
}

// put applies a change to the page at position i, which belongs to r. It leaves the counting to its
// caller, who knows for which blocks that is unsettled.
func (x *index) put(r *region, i int, w *pageChange, unsettled blockSet) {
	c, n := r.c, uint32(r.c.pages[i].n)
	c.pages[i].top, c.v.tagged = max(c.pages[i].top, w.version), c.v.tagged || w.tags != nil
	if p := r.resident(n); p != nil {
		x.held -= p.size()
		p.apply(w)
		p.used, x.held = true, x.held+p.size()
	}
	lo, hi := r.deltasOf(n, w.first, w.n)
	if w.marksPage() {
		x.splice(r, lo, hi, 0, false)
		x.setBase(c, i, uniformBase(w.entry))
		if i, j := r.positions(); r.blob.size > 0 && !slices.ContainsFunc(c.pages[i:j], func(s summary) bool { return s.form != baseUniform }) {
			x.s.setBlob(r, blob{})
		}
	} else {
		if x.splice(r, lo, hi, int(w.n), w.tags != nil); w.kind != kindData {
			x.markMemory += int64(w.n) * deltaBytes
		}
		for j := range w.n {
			d := &r.deltas[lo+int(j)]
			d.set(w.entryAt(j))
			if d.block, d.unsettled = uint16(n%regionPages*pageBlocks+w.first+j), unsettled.has(w.first+j); d.unsettled {
				r.unsettled++
				x.unsettled++
			}
			if r.tags != nil {
				r.tags[lo+int(j)] = w.tagAt(j)
			}
		}
		if w.places != nil || r.places != nil {
			x.setPlaces(r, lo, w)
		}
	}
	x.enqueue(r)
}

// setPlaces sets the places of a change's deltas, which begin at position k.
func (x *index) setPlaces(r *region, k int, w *pageChange) {
	if r.places == nil {
		r.places = make([]place, len(r.deltas), cap(r.deltas))
		x.deltaMemory += int64(cap(r.places) * placeBytes)
	}
	for j := range w.n {
		r.places[k+int(j)] = w.placeAt(j)
	}
}

// enqueue lists a region that needs a merge.
func (x *index) enqueue(r *region) {
	if !r.queued && r.needsMerge() {
		r.queued, x.changed = true, append(x.changed, r)
	}
}

// splice replaces the deltas at [lo, hi) with n others, which the caller sets.
func (x *index) splice(r *region, lo, hi, n int, tagged bool) {
	for k := lo; k < hi && r.unsettled > 0; k++ {
		x.settle(r, k)
	}
	if hi-lo == n && !tagged {
		return
	}
	x.deltaMemory -= r.deltaMemory()
	if tagged && r.tags == nil {
		r.tags = make([]wire.Tag, len(r.deltas), cap(r.deltas))
	}
	if r.tags != nil {
		r.tags = resized(r.tags, lo, hi, n)
	}
	if r.places != nil {
		r.places = resized(r.places, lo, hi, n)
	}
	r.deltas = resized(r.deltas, lo, hi, n)
	x.deltaMemory += r.deltaMemory()
}

// resized returns s with n elements in place of s[lo:hi]. It wastes less than append.
func resized[T any](s []T, lo, hi, n int) []T {
	size := len(s) - (hi - lo) + n
	if size == len(s) {
		return s
	} else if size == 0 {
		return nil
	}
	to := s
	if size > cap(s) {
		to = append(slices.Grow([]T(nil), min(size+size/8+2, regionBlocks)), s[:lo]...)
	}
	copy(to[lo+n:size], s[hi:])
	return to[:size]
}

// settle records that the entry which the delta at position k replaces no longer counts.
func (x *index) settle(r *region, k int) {
	if d := &r.deltas[k]; d.unsettled {
		d.unsettled = false
		r.unsettled--
		x.unsettled--
	}
}

// removeRegion removes a region and its pages, but changes no count of live blocks.
func (x *index) removeRegion(r *region) {
	for len(r.cached) > 0 {
		x.evict(r.cached[0])
	}
	x.splice(r, 0, len(r.deltas), 0, false)
	x.s.setBlob(r, blob{})
	i, j := r.positions()
	for k := i; k < j; k++ {
		x.setBase(r.c, k, base{})
	}
	r.c.remove(i, j)
	x.existing -= int64(j - i)
	k, _ := r.c.findRegion(r.n)
	r.c.regions = slices.Delete(r.c.regions, k, k+1)
	if r.dropped = true; !r.queued {
		return
	}
	if x.droppedChanged++; x.droppedChanged > len(x.changed)/2 {
		x.changed, x.droppedChanged = slices.DeleteFunc(x.changed, func(o *region) bool { return o.dropped }), 0
	}
}
