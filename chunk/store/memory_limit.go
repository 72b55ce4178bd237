package store

import (
	"math"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file bounds the memory of the index. The entries of a page can be evicted, but its summary
// stays. These summaries, the directory, grow with the data, so only refusing data bounds them.

// directoryEntryBytes is the memory for a page's summary and details, its share of a region and a chunk, and
// the bits of its blocks.
const directoryEntryBytes = 60

var errMemoryFull = status.Errorf(status.NoSpace, "the store's index has used up its memory: raise the host's memory_limit, or delete volumes or snapshots")

// LimitMemory replaces Config.IndexBytes with cache, and makes the store behave as a full one while
// Usage.DirectoryBytes is at or above directory.
func (s *Store) LimitMemory(cache, directory uint64) {
	var out outbox
	s.mu.Lock()
	s.reservePages()
	s.idx.maxExisting = max(int64(directory/directoryEntryBytes), 1)
	if s.idx.limit != int64(cache) && s.failed == nil && !s.closed {
		s.idx.limit = int64(cache)
		s.idx.trimAll()
		s.proceed(&out)
	}
	s.unlock(&out)
}

// chunkPages is the number of pages of a chunk of the usual size.
const chunkPages = ids.DefaultChunkBytes / (pageBlocks * blockBytes)

// reservePages sets aside all pages of each chunk that the store has. A trim creates them, and cannot
// be refused. The count is as recent as the last call of Usage or LimitMemory.
func (s *Store) reservePages() {
	s.idx.reserved = 0
	for _, v := range s.vols {
		s.idx.reserved += v.distinct * chunkPages
	}
}

// charged returns the number of pages that count against the limit.
func (x *index) charged() int64 { return max(x.existing, x.reserved) }

// adjoins reports whether a layer of a chunk is at position i of v.order, or just before it.
func (v *vol) adjoins(i int, id ids.ChunkID) bool {
	return i > 0 && v.order[i-1].id == id || i < len(v.order) && v.order[i].id == id
}

// directoryRoom returns how many more bytes of contiguous data the directory may describe.
func (x *index) directoryRoom() uint64 {
	if x.maxExisting == 0 {
		return math.MaxUint64
	}
	return uint64(max(x.maxExisting-x.charged(), 0)) * pageBlocks * blockBytes
}
