package store

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
)

// prefetchingDisk records where it was read without a prefetch.
type prefetchingDisk struct {
	*disk.Mem
	prefetched, cold map[int64]bool
}

func (d *prefetchingDisk) Prefetch(off, _ int64) { d.prefetched[off] = true }

func (d *prefetchingDisk) ReadNow(b []byte, off int64) bool {
	d.cold[off] = d.cold[off] || !d.prefetched[off]
	return d.Mem.ReadNow(b, off)
}

func TestOpenPrefetchesEverySegmentHead(t *testing.T) {
	d := &prefetchingDisk{disk.NewMem(logStart*blockBytes + (2*prefetchHeads+3)*testSeg), map[int64]bool{}, map[int64]bool{}}
	if err := Make(d, Format{ID: testID, Incarnation: 1, SegmentBytes: testSeg}); err != nil {
		t.Fatal(err)
	}
	s := open(t, d, testBoot)
	for _, g := range s.segs {
		if cold, read := d.cold[offset(s.base(g))]; cold || !read {
			t.Fatalf("the head of segment %d: read %v, without a prefetch %v", g.n, read, cold)
		}
	}
}
