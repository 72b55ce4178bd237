package store

import (
	"bytes"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/wire"
)

// FuzzStoredPage checks that a page of the index area is rejected, or stays within the disk and round-trips.
func FuzzStoredPage(f *testing.F) {
	s := storeOfFormat6(f)
	blocks := s.super.blocks()
	for _, c := range s.allChunks() {
		for i := range c.pages {
			blocking(s, func() {
				p, err := s.idx.pageAt(c, i)
				if err != nil {
					f.Fatal(err)
				}
				b := appendPage(nil, p, 0)
				f.Add(b[:len(b)-sumBytes])
			})
		}
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		const seed = 7
		b := le.AppendUint32(slices.Clone(in), wire.Checksum(in)^seed)
		p := decodePage(b, seed, blocks)
		if p == nil {
			return
		}
		wantEntriesWithin(t, p, blocks)
		again := decodePage(appendPage(nil, p, seed), seed, blocks)
		if again == nil || decodePage(b, seed+1, blocks) != nil {
			t.Fatal("it does not decode again, or does with another seed")
		}
		for j := range uint32(pageBlocks) {
			if again.at(j) != p.at(j) || again.tag(j) != p.tag(j) {
				t.Fatalf("entry %d is %+v, and comes back as %+v", j, p.at(j), again.at(j))
			}
		}
	})
}

// checkpointOf returns the manifest and the journal of a store's checkpoint.
func checkpointOf(t testing.TB, s *Store) (manifest []byte, pieces [][]byte) {
	read := func(at checkedBlob) []byte {
		b, err := s.readBlob(at.blob, at.matches)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	manifest = read(s.roots[0].manifest)
	blobs, _, _ := newStore(Config{}, s.super).decodeManifest(manifest)
	for _, at := range blobs {
		pieces = append(pieces, read(at))
	}
	return manifest, pieces
}

// FuzzJournal checks that a piece of the journal is rejected, or yields a consistent index whose dump
// round-trips.
func FuzzJournal(f *testing.F) {
	from := storeOfFormat6(f)
	_, pieces := checkpointOf(f, from)
	for _, piece := range append(pieces, slices.Concat(pieces...)) {
		f.Add(piece)
	}
	for _, c := range from.allChunks() {
		f.Add(appendRegion([]byte{recordRegion}, c.regions[0]))
	}
	// load returns the dump of the regions that a piece yields.
	load := func(t *testing.T, piece []byte) (dump []byte, ok bool) {
		s := newStore(Config{}, from.super)
		for i, g := range from.segs {
			s.segs[i].gen = g.gen
		}
		if l := newJournalLoader(s); l.apply(piece) != nil || !l.finish(from.lsn) {
			return nil, false
		}
		for _, g := range s.segs {
			if g.live > s.super.segBlocks {
				t.Fatalf("segment %d has %d live blocks", g.n, g.live)
			}
		}
		for _, c := range s.allChunks() {
			for _, r := range c.regions {
				wantPagesWithinBlob(t, r)
				dump = appendRegion(append(dump, recordRegion), r)
				for k := range r.deltas {
					s.idx.settle(r, k)
				}
			}
		}
		if why := wrongIndexSizes(s); why != "" {
			t.Fatal(why)
		}
		return dump, true
	}
	f.Fuzz(func(t *testing.T, piece []byte) {
		dump, ok := load(t, piece)
		if !ok || len(dump) == 0 {
			return
		}
		if again, ok := load(t, dump); !ok && !hasLostLocations(piece, from) || ok && !bytes.Equal(dump, again) {
			t.Fatalf("the dump %x comes back as %x", dump, again)
		}
	})
}

// hasLostLocations reports whether a piece has deltas in segments that are not in the log of a store. A
// replay would replace them before any dump.
func hasLostLocations(piece []byte, of *Store) bool {
	l := newJournalLoader(newStore(Config{}, of.super))
	if l.apply(piece) != nil {
		return false
	}
	for _, c := range l.chunks {
		for _, r := range l.updated(c).regions {
			if slices.ContainsFunc(r.deltas, func(d delta) bool { return !of.sameUse(d.entry().loc, of.lsn) }) {
				return true
			}
		}
	}
	return false
}

func wantPagesWithinBlob(t *testing.T, r *region) {
	for i, j := r.positions(); i < j; i++ {
		if p := r.c.pages[i]; p.form != baseUniform && p.ref.offset()+p.ref.size() > r.blob.size {
			t.Fatalf("page %d ends beyond the %d bytes of its region", p.n, r.blob.size)
		}
	}
}

// FuzzManifest checks that a manifest is rejected, or names pieces within the segments and round-trips.
func FuzzManifest(f *testing.F) {
	from := storeOfFormat6(f)
	manifest, _ := checkpointOf(f, from)
	f.Add(manifest)
	manifest, _ = checkpointOf(f, compressedFixture(f))
	f.Add(manifest)
	f.Fuzz(func(t *testing.T, b []byte) {
		s, again := newStore(Config{}, from.super), newStore(Config{}, from.super)
		pieces, counters, ok := s.decodeManifest(b)
		if !ok || !s.decodeCompression(counters) {
			return
		}
		for _, at := range pieces {
			if off, size := at.aligned(); size == 0 || s.segOf(uint64(off/blockBytes)-1) != s.segOf(uint64(off+int64(size)-1)/blockBytes) {
				t.Fatalf("the piece %+v is not within one segment, after its first block", at)
			}
		}
		s.journal.pieces = pieces
		if same, _, ok := again.decodeManifest(s.encodeManifest()); !ok || !slices.Equal(same, pieces) {
			t.Fatalf("the pieces %v come back as %v", pieces, same)
		}
		for i, g := range s.segs {
			if again.segs[i].marks != g.marks {
				t.Fatalf("the %d marks of segment %d come back as %d", g.marks, i, again.segs[i].marks)
			}
		}
	})
}

func wantEntriesWithin(t *testing.T, p *page, blocks uint64) {
	for i := range uint32(pageBlocks) {
		if e := p.at(i); e.loc >= blocks || e.loc > 0 && e.loc < logStart || e.kind > kindPoison {
			t.Fatalf("entry %d: %+v", i, e)
		}
	}
}
