// This file has what a read does for compressed blocks. Each arrives at the start of its 4 KiB of the read's
// buffer, and is decoded there.

package store

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// promptDecodes is the most blocks of one read that an event loop decodes.
const promptDecodes = 4

// findPlaces finds the places of a read's blocks, unless it needs none.
func (s *Store) findPlaces(v *vol, r *read) error {
	const statesOnly = wire.FlagEntries | wire.FlagNoData
	if r.flags&statesOnly == statesOnly && (r.flags&wire.FlagCompressed == 0 || !s.needsRoomToGrow()) {
		return nil
	}
	if r.flags&wire.FlagEntries == 0 { // the reply could not say which blocks are compressed
		r.flags &^= wire.FlagCompressed
	}
	found, err := s.idx.placesOf(r.ents, func(i int) (*chunk, ids.Block) { return v.chunk(r.chunk, r.layerOf(i), false), r.block + ids.Block(i) })
	if found != nil && r.more == nil {
		r.more = new(readDetails)
	}
	if found != nil {
		r.more.places = found
	}
	return err
}

func (r *read) place(i int) place {
	if r.more == nil {
		return 0
	}
	return r.more.places.at(i)
}

// appendRuns is Store.appendRuns for a part of the read.
func (r *read) appendRuns(runs []diskRun, i int, b []byte) []diskRun {
	if !isCompressed(r.ents[i].loc) {
		return r.c.s.appendRuns(runs, r.ents, nil, i, b)
	}
	if r.more.stored == nil {
		r.more.stored = make([]bool, len(r.ents))
	}
	for j := range len(b) / blockBytes {
		r.more.stored[i+j] = true
		r.more.decode++
	}
	return r.c.s.appendRuns(runs, r.ents, r.more.places, i, b)
}

// decodesMany reports whether the read is too much work for an event loop.
func (r *read) decodesMany() bool {
	return r.more != nil && r.more.decode > promptDecodes && r.flags&wire.FlagCompressed == 0
}

// compressedIntact verifies compressed block i, and decodes it unless the reader wants it as it is.
func (r *read) compressedIntact(i int, block []byte) bool {
	e := wire.Entry{Chunk: r.chunk, Layer: r.layerOf(i), Block: r.block + ids.Block(i), Version: r.ents[i].version, Sum: r.ents[i].sum, Size: r.place(i).units()}
	if r.flags&wire.FlagCompressed != 0 {
		return e.Holds(r.vol, block[:e.Bytes()])
	}
	return expand(r.vol, e, block, block[:e.Bytes()])
}

// expand fills block from its compressed form, and reports whether both match their checksums.
func expand(v ids.VolumeID, e wire.Entry, block, compressed []byte) bool {
	if !e.Holds(v, compressed) || !Decompress(block, compressed) {
		return false
	}
	e.Size = 0
	return e.Holds(v, block)
}

// closeGaps moves the blocks of a reply together.
func closeGaps(rep *wire.Reply) {
	n := 0
	for i := range rep.Entries {
		size := rep.Entries[i].Bytes()
		if n < i*blockBytes {
			copy(rep.Data[n:], rep.Data[i*blockBytes:][:size])
		}
		n += size
	}
	rep.Data = wire.Padded(rep.Data[:n])
}
