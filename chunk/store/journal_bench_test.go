package store

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// longestJournal returns the journal of a store whose data has been overwritten at random for long: its deltas
// have used up their memory, and a dump is about to be due. It needs no disk, so the data may be terabytes.
func longestJournal(dataBytes int64) (super, [][]byte) {
	s := newStore(Config{IndexBytes: 1 << 40}, super{format: formatIndex, segBlocks: smallSegmentBytes / blockBytes, segments: uint32(dataBytes * 5 / 4 / smallSegmentBytes)})
	x, j, rng := &s.idx, &s.journal, rand.New(rand.NewPCG(1, 2))
	w := pageChange{version: ids.MakeVersion(3, 1), loc: s.super.blocks() / 2, kind: kindData, n: 1, sums: make([]byte, sumBytes)}
	write := func(c *chunk) {
		i := rng.IntN(chunkPages)
		w.version, w.loc, w.first = w.version+1, w.loc+1, rng.Uint32N(pageBlocks)
		x.put(c.regionAt(i), i, &w, allBlocks)
		j.changed(c, i, &w, true)
		j.died(logStart + rng.Uint64N(w.loc-logStart))
	}
	for id := range ids.ChunkID(dataBytes / ids.DefaultChunkBytes) {
		c := s.vol(1).chunk(id+1, 0, true)
		for n := range uint32(chunkPages) {
			i, r := x.addPage(c, n)
			x.setBase(c, i, base{form: baseFull, ref: pageSlice(n%regionPages*pageBytes<<pageSizeBits | pageBytes)})
			r.blob, c.pages[i].top, c.pages[i].data = blob{offset(logStart + 1), regionPages * pageBytes}, w.version, pageBlocks
		}
	}
	chunks := s.allChunks()
	for k, c := range chunks {
		for x.deltaMemory < x.deltaBudget()*int64(k+1)/int64(len(chunks)) {
			write(c)
		}
	}
	for _, g := range s.segs {
		s.count(&pageChange{loc: s.base(g), kind: kindData, n: s.super.segBlocks * 4 / 5})
	}
	var pieces [][]byte
	for s.beginDump(); j.dump != nil; pieces, j.unplaced = append(pieces, j.unplaced...), nil {
		s.continueDump()
	}
	for j.overdue() == 0 {
		write(chunks[rng.IntN(len(chunks))])
	}
	return s.super, append(pieces, j.unplaced...)
}

// BenchmarkLoadJournal measures the part of Open that grows with the data, in its worst case.
func BenchmarkLoadJournal(b *testing.B) {
	for _, gib := range []int64{100, 1000, 4000} {
		b.Run(fmt.Sprint(gib, "GiB"), func(b *testing.B) {
			p, pieces := longestJournal(gib << 30)
			for b.Loop() {
				l := newJournalLoader(newStore(Config{}, p))
				for _, g := range l.s.segs[1:] { // the first one has the pages
					g.gen = 1
				}
				for _, piece := range pieces {
					if err := l.apply(piece); err != nil {
						b.Fatal(err)
					}
				}
				if !l.finish(1) {
					b.Fatal("the journal does not fit the log")
				}
			}
			b.ReportMetric(float64(len(pieces)*maxWriteBytes>>20), "MiB")
		})
	}
}
