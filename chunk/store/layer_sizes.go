// This file measures a deleted layer and its child, so that the writer can choose how to merge them.

package store

import (
	"math/bits"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// sampledPages bounds the index pages that one measurement examines while it holds the store's lock.
const sampledPages = 4096

// layerSizes returns the data blocks of a layer, those of its child, and an estimate of how many of the
// former the child hides with data or tombstones. v may be nil.
func (x *index) layerSizes(v *vol, layer, child ids.LayerID) []uint64 {
	out := make([]uint64, 3)
	if v == nil {
		return out
	}
	var shared [][2]*chunk
	pages := 0
	for rest := v.unlabelled(); len(rest) > 0; {
		id := rest[0].id
		pair := [2]*chunk{v.chunks[chunkKey{id, layer}], v.chunks[chunkKey{id, child}]}
		for i, c := range pair {
			if c != nil {
				out[i] += uint64(c.live)
			}
		}
		if pair[0] != nil && pair[1] != nil && pair[0].live > 0 {
			shared, pages = append(shared, pair), pages+sharedPages(pair)
		}
		next, _ := slices.BinarySearchFunc(rest, chunkKey{id + 1, 0}, (*chunk).compare)
		rest = rest[next:]
	}
	stride, n := (pages+sampledPages-1)/sampledPages|1, 0 // odd, so that it meets every position in a chunk
	for _, pair := range shared {
		for ; n < sharedPages(pair); n += stride {
			out[2] += uint64(stride * x.hiddenBlocks(pair, uint32(n)))
		}
		n -= sharedPages(pair)
	}
	return out
}

func sharedPages(pair [2]*chunk) int { return int(min(pair[0].end(), pair[1].end()) / pageBlocks) }

// hiddenBlocks counts the blocks of page n for which both layers have an entry, without fetching it.
func (x *index) hiddenBlocks(pair [2]*chunk, n uint32) int {
	i, ok := pair[0].find(n)
	if !ok || x.uniformAt(pair[0], i) { // it has no data
		return 0
	}
	l, u := x.nonHoles(pair[0], n), x.nonHoles(pair[1], n)
	return bits.OnesCount64(l[0]&u[0]) + bits.OnesCount64(l[1]&u[1])
}
