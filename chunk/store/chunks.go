// This file holds the store's state for each volume and its chunks.

package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// maxChunkBlocks limits a chunk to 1 GiB.
const maxChunkBlocks = 1 << 18

// chunk is one layer of one chunk of a volume.
type chunk struct {
	v     *vol
	id    ids.ChunkID
	layer ids.LayerID
	live  uint32 // data blocks
	directory
	regions []*region // sorted by n

	leaving bool // dropped
	ragged  bool // on the defragmenter's list
}

// vol is the store's state for one volume.
type vol struct {
	id          ids.VolumeID
	epoch       ids.Epoch   // sealed epoch
	durable     ids.Version // highest durable version received
	logged      ids.Version // highest durable version in the log, ≤ durable
	intact      bool
	tagged      bool        // some block has or had a tag; if false, tag lookups are skipped
	excluded    bool        // the compressor has passed over its blocks, or would
	high        ids.Version // ≥ every version ever held
	live        uint64      // data blocks
	chunks      map[chunkKey]*chunk
	order       []*chunk               // sorted by (id, layer)
	distinct    int64                  // chunk IDs in order
	last        *chunk                 // most recently looked up
	generations map[ids.ChunkID]uint64 // for chunks named by frozen requests (Store.generationOf)
	sealer      wire.Sink              // connection of the last Seal; nil if none since Open
	sealed      uint32                 // that Seal's sequence number within the epoch's writer
	writer      [2]uint64              // the epoch's writer; zero if not received since Open
	load        workload

	lastLayer ids.LayerID // highest layer ID ever received
	marks     []layerMark // live layers up to lastLayer; empty if no list was received
	packed    []byte      // the list, if it is long (long_list.go)

	chains     map[ids.LayerID]*longChain // by the layer above them (long_chain.go)
	chainsUpTo ids.LayerID                // ≥ every layer in chains
}

type chunkKey struct {
	id    ids.ChunkID
	layer ids.LayerID
}

func (c *chunk) compare(o chunkKey) int {
	return cmp.Or(cmp.Compare(c.id, o.id), cmp.Compare(c.layer, o.layer))
}

// chunk returns a layer of a chunk. If it does not exist, chunk creates it if create is set and
// returns nil otherwise.
func (v *vol) chunk(id ids.ChunkID, layer ids.LayerID, create bool) *chunk {
	if v.last != nil && v.last.id == id && v.last.layer == layer {
		return v.last
	}
	k := chunkKey{id, layer}
	c := v.chunks[k]
	if c == nil && create {
		c = &chunk{v: v, id: id, layer: layer}
		v.add(c)
	}
	if c != nil {
		v.last = c
	}
	return c
}

// add adds a layer of a chunk that the volume does not have.
func (v *vol) add(c *chunk) {
	k := chunkKey{c.id, c.layer}
	v.chunks[k] = c
	i, _ := slices.BinarySearchFunc(v.order, k, (*chunk).compare)
	if !v.adjoins(i, c.id) {
		v.distinct++
	}
	v.order = slices.Insert(v.order, i, c)
}

// chunkOf returns a layer of a chunk, or nil if the store does not have it.
func (s *Store) chunkOf(v ids.VolumeID, c ids.ChunkID, l ids.LayerID) *chunk {
	if v := s.vols[v]; v != nil {
		return v.chunk(c, l, false)
	}
	return nil
}

// forget removes the matching chunks from the volume and returns them.
func (v *vol) forget(match func(*chunk) bool) []*chunk {
	var gone []*chunk
	v.order = slices.DeleteFunc(v.order, func(c *chunk) bool {
		if !match(c) {
			return false
		}
		gone = append(gone, c)
		delete(v.chunks, chunkKey{c.id, c.layer})
		return true
	})
	v.last, v.distinct = nil, 0
	for i, c := range v.order {
		if i == 0 || v.order[i-1].id != c.id {
			v.distinct++
		}
	}
	v.forgetChains()
	return gone
}

// describe returns the entry of a block as the protocol has it.
func (c *chunk) describe(b ids.Block, e *entry, tag wire.Tag, p place) wire.Entry {
	return wire.Entry{Chunk: c.id, Layer: c.layer, Block: b, Version: e.version, Sum: e.sum, Kind: wire.EntryKind(e.kind), Tag: tag, Size: p.units()}
}

// holds reports whether data, as it is stored, matches the block's entry in the index.
func (c *chunk) holds(b ids.Block, e *entry, tag wire.Tag, p place, data []byte) bool {
	described := c.describe(b, e, tag, p)
	return described.Holds(c.v.id, data)
}
