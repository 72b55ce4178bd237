package store

import "github.com/cairnstore/cairn/proto/wire"

// This file estimates the use of a store's tables from what the metadata knows. The tables must fit
// into half a segment (openSegment). Segments may take half of that (maxSegments), and volumes, their
// layers and dropped chunks share the rest.

// TableRoom returns how many table entries the volumes of a store with this capacity can have at
// least. It is too high for a store that was created with less than 4 GiB and has grown since.
func TableRoom(capacityBytes uint64) int {
	seg := uint64(16 << 20) // of a thin store; other large stores have larger ones
	for seg > 1<<20 && capacityBytes/seg < 256 {
		seg /= 2
	}
	p := super{segBlocks: uint32(seg / blockBytes)}
	return int(p.maxSegments()) - maxDrops
}

// TableEntries returns how many table entries a volume with this number of layers needs at most.
func TableEntries(layers int) int {
	if layers > wire.FewLayers {
		return 2 + layers/4 // packed: one byte for most layers, and about four for a deleted one
	}
	return 1 + max(layers, 1)
}
