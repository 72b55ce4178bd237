// This file measures one chunk, so that the writer can tell whether it is empty.

package store

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// dataBlocks counts a chunk's data blocks in all layers. v may be nil.
func (v *vol) dataBlocks(id ids.ChunkID) (n uint64) {
	if v == nil {
		return 0
	}
	i, _ := slices.BinarySearchFunc(v.order, chunkKey{id, 0}, (*chunk).compare)
	for ; i < len(v.order) && v.order[i].id == id; i++ {
		n += uint64(v.order[i].live)
	}
	return n
}
