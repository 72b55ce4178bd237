// This file defines how the index pages of a store below format 6 are encoded and saved outside its disk.

package store

import (
	"encoding/binary"
	"hash/crc32"
	"math"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// Pages stores the index pages of a store that does not keep them on its own disk, also across restarts
// as checkpoints. The store verifies everything it reads from Pages. Each page carries a checksum over
// its content and key, the store remembers the hash of each page it saved, and a checkpoint's root
// in the log holds the sum of those hashes. If Pages loses keys, returns old versions or flips
// bits, the store just replays its log instead.
type Pages interface {
	// Save starts saving a batch at a version higher than all earlier ones. Only one batch is in
	// flight at a time. Pages owns the batch until it calls done, exactly once, from any goroutine,
	// possibly before Save returns. A nil error means that the batch is durable. A crash or an error
	// may leave any part of it that includes its first page. Save is called without the store's lock.
	Save(at uint64, batch []SavedPage, done func(error))
	// Get returns a page's newest version ≤ at. Only Open calls it.
	Get(key []byte, at uint64) ([]byte, error)
	// Fetch starts a Get, and does not wait for a disk. It calls done exactly once, from any goroutine,
	// possibly before it returns. urgent means that a guest is probably waiting. Fetch is called without
	// the store's lock, and at most MaxFetches are in flight.
	Fetch(key []byte, at uint64, urgent bool, done func(page []byte, err error))
	// Load calls f, in order, for every key with a prefix. It passes the key's newest version ≤ at, or
	// nil if there is none or it is deleted. newer reports that a version > at also exists. Keys with
	// neither are skipped. The page is valid only until f returns. Load returns the highest stored
	// version of these keys.
	Load(at uint64, prefix string, f func(p SavedPage, newer bool) error) (top uint64, err error)
	// Distrust makes a Load with a prefix fail, also after a restart, until all keys have been loaded or
	// wiped. The store needs neither, because every Open validates all pages.
	Distrust()
	// Keep allows Pages to discard data that Load would not return for any version ≥ at. It is
	// called with the store's lock held and must not block.
	Keep(at uint64)
	// Wipe discards everything.
	Wipe() error
}

// Newest is the version that selects the newest page.
const Newest = math.MaxUint64

// SavedPage is an encoded page and its key. A nil Page deletes the key.
type SavedPage struct{ Key, Page []byte }

// An encoded page:
//
//	 0      1     9                                                    end-4
//	+------+-----+----------------------------------------------------+-----+
//	| form | top | entries                                            | crc |
//	+------+-----+----------------------------------------------------+-----+
//
//	form 1   one entry for all blocks: version u64, place u32, sum u32, kind u8
//	form 2   128 versions u64, 128 places u32, 128 sums u32, 128 kinds u8
//	form 3   as form 2, then 128 tags of 16 bytes; from format 3 of the store on
//
// A kind is a packedKind. The checksum covers the key too: a page from the wrong place fails.
const (
	formUniform = 1
	formFull    = 2
	formTags    = 3

	pageFixed   = 1 + 8
	entryBytes  = 8 + 4 + 4 + 1
	uniformSize = pageFixed + entryBytes + 4
	fullSize    = pageFixed + pageBlocks*entryBytes + 4

	// SavedPageBytes is the maximum size of an encoded page without tags, and TaggedPageBytes of
	// one with tags.
	SavedPageBytes  = fullSize
	TaggedPageBytes = fullSize + tagsBytes
	keyBytes        = 24
)

var be = binary.BigEndian

// key returns the key of page n, which sorts by volume, chunk, layer and page number.
func (r *region) key(n uint32) []byte {
	return pageKey{r.c.v.id, r.c.id, r.c.layer, n}.appendTo(make([]byte, 0, keyBytes))
}

// pageKey is a decoded key.
type pageKey struct {
	volume ids.VolumeID
	chunk  ids.ChunkID
	layer  ids.LayerID
	n      uint32
}

func (k pageKey) appendTo(b []byte) []byte {
	b = be.AppendUint64(be.AppendUint64(b, uint64(k.volume)), uint64(k.chunk))
	return be.AppendUint64(b, uint64(k.layer)<<32|uint64(k.n))
}

func parseKey(b []byte) (k pageKey, ok bool) {
	if len(b) != keyBytes {
		return k, false
	}
	last := be.Uint64(b[16:])
	k = pageKey{ids.VolumeID(be.Uint64(b)), ids.ChunkID(be.Uint64(b[8:])), ids.LayerID(last >> 32), uint32(last)}
	return k, k.volume != 0 && k.chunk != 0 && k.n < maxChunkBlocks/pageBlocks
}

// encodeExternal returns the page for Pages.
func (p *page) encodeExternal(key []byte, top ids.Version) []byte {
	if p.uniform() {
		b := le.AppendUint64(append(make([]byte, 0, uniformSize), formUniform), uint64(top))
		b = le.AppendUint64(b, uint64(p.one.version))
		b = le.AppendUint32(b, uint32(p.one.loc))
		b = le.AppendUint32(b, p.one.sum)
		b = append(b, byte(p.one.packedKind()))
		return le.AppendUint32(b, pageSum(key, b))
	}
	s, form, size := p.expanded(), byte(formFull), fullSize
	if p.tags != nil {
		form, size = formTags, TaggedPageBytes
	}
	b := le.AppendUint64(append(make([]byte, 0, size), form), uint64(top))
	for i := range s.version {
		b = le.AppendUint64(b, uint64(s.version[i]))
	}
	for i := range s.loc {
		b = le.AppendUint32(b, s.loc[i])
	}
	for i := range s.sum {
		b = le.AppendUint32(b, s.sum[i])
	}
	for i := range s.kind {
		b = append(b, byte(s.kind[i]))
	}
	if p.tags != nil {
		for i := range p.tags {
			b = append(b, p.tags[i][:]...)
		}
	}
	return le.AppendUint32(b, pageSum(key, b))
}

func pageSum(key, b []byte) uint32 { return wire.Checksum(b) ^ wire.Checksum(key)*0x9e3779b1 }

// pageHash returns a page's contribution to the sum in a checkpoint's root. mark is the store's
// mark.
func pageHash(mark uint64, key, page []byte) uint64 {
	h := uint64(wire.Checksum(page))<<32 | uint64(crc32.ChecksumIEEE(page))
	h ^= mark ^ (uint64(wire.Checksum(key))<<32|uint64(crc32.ChecksumIEEE(key)))*0x9e3779b97f4a7c15
	return mix(h)
}

// decodeExternal fills p from an encoded page. It rejects locations beyond blocks, the size of the disk.
func (p *page) decodeExternal(key, b []byte, blocks uint64) (top ids.Version, ok bool) {
	if len(b) < uniformSize || le.Uint32(b[len(b)-4:]) != pageSum(key, b[:len(b)-4]) {
		return 0, false
	}
	form, top := b[0], ids.Version(le.Uint64(b[1:]))
	good := func(loc uint64, k kind) bool {
		return loc == 0 && k != kindData || loc >= logStart && loc < blocks
	}
	b = b[pageFixed:]
	if form == formUniform && len(b) == entryBytes+4 {
		k := packedKind(b[16])
		e := entry{version: ids.Version(le.Uint64(b)), loc: k.loc(le.Uint32(b[8:])), sum: le.Uint32(b[12:]), kind: k.kind()}
		if !good(e.loc, e.kind) || e.kind == kindData || e.sum != 0 {
			return 0, false
		}
		p.one, p.slots, p.extents, p.tags = e, nil, nil, nil
		return top, true
	}
	if !(form == formFull && len(b) == pageBytes+4 || form == formTags && len(b) == pageBytes+tagsBytes+4) {
		return 0, false
	}
	s := &slots{}
	for i := range s.version {
		s.version[i] = ids.Version(le.Uint64(b[8*i:]))
	}
	b = b[8*pageBlocks:]
	for i := range s.loc {
		s.loc[i] = le.Uint32(b[4*i:])
	}
	b = b[4*pageBlocks:]
	for i := range s.sum {
		s.sum[i] = le.Uint32(b[4*i:])
	}
	b = b[4*pageBlocks:]
	for i := range s.kind {
		s.kind[i] = packedKind(b[i])
		if !good(s.kind[i].loc(s.loc[i]), s.kind[i].kind()) {
			return 0, false
		}
	}
	p.slots, p.extents, p.tags = s, nil, nil
	p.compress()
	if form == formTags {
		p.tags = new([pageBlocks]wire.Tag)
		for i := range p.tags {
			copy(p.tags[i][:], b[pageBlocks+tagBytes*i:])
		}
	}
	return top, true
}
