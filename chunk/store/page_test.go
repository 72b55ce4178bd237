package store

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// Sequential data takes a third of the memory, also after a fetch, until a small write splits it up.
func TestSequentialPagesAreCompact(t *testing.T) {
	p := &paged{t: t, d: disk.NewMem(logStart*blockBytes + 16<<22), every: 1 << 60}
	if err := Make(p.d, Format{ID: testID, Incarnation: 1, SegmentBytes: 1 << 22}); err != nil {
		t.Fatal(err)
	}
	p.open(testBoot)
	const n = pageBlocks / maxExtents
	for b := ids.Block(0); b < pageBlocks; b += n {
		p.write(1, b, n, 1000+uint64(b))
	}
	takes := func(when string, want int64) {
		t.Helper()
		if p.holds(1, 0, pageBlocks, 1000); p.s.idx.held != pageStructBytes+want || figures(p.s) != "" {
			t.Errorf("%s, the page takes %d bytes; %s", when, p.s.idx.held, figures(p.s))
		}
	}
	p.evictAll()
	p.checkpoint()
	takes("merged", extentsBytes)
	p.kill()
	takes("loaded", extentsBytes)
	if p.s.LimitMemory(1, 1<<30); p.s.vols[1].chunk(1, 0, false).details != nil {
		t.Error("the directory has details for a page that is full of data")
	}
	p.s.LimitMemory(1<<20, 1<<30)
	takes("fetched", extentsBytes)
	p.write(1, 5, 1, 1005)
	takes("after a small write", pageBytes)
}

func TestExtentsHaveTheEntriesOfTheirSlots(t *testing.T) {
	s := &slots{}
	for i := range uint32(pageBlocks) { // the first extent crosses block 2^32 of the disk
		s.put(i, entry{version: ids.Version(1 + i/50), loc: 1<<32 - 10 + uint64(i+i/70), sum: i * i, kind: kindData})
	}
	p := &page{slots: s}
	if p.compress(); p.extents == nil || *p.expanded() != *s {
		t.Errorf("the extents are %+v", p.extents)
	}
	s.put(pageBlocks-1, entry{})
	if s.extents() != nil {
		t.Error("a page with a hole has extents")
	}
}
