package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A volume can grow as soon as its shrink is final, and the truncated data does not reappear,
// either from its own chunks or from its parent's.
func TestGrowAfterFinalShrink(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.tick(1e9)
	v := c.filled("v", 8)
	cb := v.ChunkBytes
	c.snap("v", "s")
	c.ok(cloneOf("v", "s", "c"))
	c.ok(attach("c", "host-1", false))
	c.ok(shrink(c.volume("c"), 2*cb, true, 3600))
	c.refused(status.Conflict, "undo-shrink c", resize("c", 8*cb))
	c.ok(undoShrink("c", true))
	c.ok(resize("c", 8*cb))
	if w := c.volume("c"); w.ShrunkFrom != 0 || w.SizeBytes != 8*cb || w.Origin.SizeBytes != 2*cb {
		t.Fatalf("grown again: %v", w)
	}
	c.audit()
}

// Truncated replicas are deleted only after all of them have left the map, because the writer
// learns of the truncation only then.
func TestShrinkReleasesOrphansAfterLastBatch(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.tick(1e9)
	v := c.filled("v", 8)
	for i := range uint32(purgeChunks) {
		put(c.kv, key(tChunk, v.Id, i+8), &pb.Chunk{Id: uint64(i) + 1000, Index: i + 8, Stores: [][]byte{storeID(1)}})
	}
	c.ok(shrink(v, 2*v.ChunkBytes, true, 3600))
	c.ok(undoShrink("v", true))
	for part, want := range []int{0, orphanAnswers} {
		c.raw(house(&pb.Housekeeping{}))
		if n := len(OrphansOf(c.kv, storeID(1))); n != want {
			t.Errorf("%d copies are to be dropped after part %d, want %d", n, part+1, want)
		}
	}
	if n := len(Chunks(c.kv, v.Id)); n != 2 {
		t.Errorf("%d chunks are left", n)
	}
}

// A snapshot taken during a shrink that was later undone has data beyond its size. After a rollback
// to it, the volume does not expose that data when it grows.
func TestRollbackTruncatesDataBeyondSnapshot(t *testing.T) {
	c := newCluster(t)
	c.raise(rollbackUndoFormat - 1)
	c.tick(1e9)
	v := c.filled("v", 8)
	cb := v.ChunkBytes
	c.ok(shrink(v, 2*cb, true, 3600))
	c.snap("v", "small")
	c.ok(undoShrink("v", false))
	c.snap("v", "whole")
	c.ok(detachOf(c.volume("v")))
	c.rejected(rollback("v", "small"), status.Held, "snapshot whole")
	c.ok(deleteSnap("v", "whole"))
	c.ok(rollback("v", "small"))
	c.ok(resize("v", 8*cb))
	if w := c.volume("v"); w.SizeBytes != 8*cb || len(Chunks(c.kv, w.Id)) != 2 {
		t.Fatalf("rolled back and grown: %v with %d chunks", w, len(Chunks(c.kv, w.Id)))
	}
	c.audit()
}

// The same holds if a later shrink became final, or if the volume was rolled back to a smaller
// snapshot in between.
func TestRollbackTruncatesAfterAnotherShrink(t *testing.T) {
	for _, between := range []string{"a cut", "a rollback"} {
		c := newCluster(t)
		c.raise(rollbackUndoFormat - 1)
		c.tick(1e9)
		v := c.filled("v", 8)
		cb := v.ChunkBytes
		if between == "a rollback" {
			c.ok(shrink(v, cb, true, 3600))
			c.ok(undoShrink("v", true))
			c.tick(2e9)
			c.snap("v", "least")
			c.ok(resize("v", 8*cb))
			v = c.volume("v")
			for i := range uint32(7) {
				c.ok(allocate(v, v.Epoch, i+1))
			}
		}
		c.ok(shrink(c.volume("v"), 2*cb, true, 3600))
		c.snap("v", "small")
		c.ok(undoShrink("v", false))
		if between == "a cut" {
			c.ok(shrink(c.volume("v"), 4*cb, true, 3600))
			c.ok(undoShrink("v", true))
			c.tick(3e9)
		}
		c.ok(detachOf(c.volume("v")))
		if between == "a rollback" {
			c.ok(rollback("v", "least"))
		}
		c.ok(rollback("v", "small"))
		c.ok(resize("v", 8*cb))
		if n := len(Chunks(c.kv, v.Id)); n != 2 {
			t.Errorf("after %s the volume has %d chunks, and its snapshot shows 2", between, n)
		}
		c.audit()
	}
}
