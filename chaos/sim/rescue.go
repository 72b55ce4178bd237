// This file reads stores' disks without their processes, as `cairn store rescue` does.

package sim

import (
	"bytes"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// locate finds the blocks of a chunk on the disk, each in the highest of some layers that has it.
func (n *node) locate(v ids.VolumeID, c ids.ChunkID, layers ...ids.LayerID) ([]store.Located, error) {
	o, err := store.OpenOffline(n.disk.mem)
	if err != nil {
		return nil, err
	}
	if err := o.Select([]ids.VolumeID{v}); err != nil {
		return nil, err
	}
	found, chain := make([]store.Located, chunkBlocks), map[ids.LayerID]bool{}
	for _, l := range layers {
		chain[l] = true
	}
	return found, o.Locate(v, c, chain, 0, found)
}

// hasCompressed reports whether the disk has compressed blocks in the layer that a merge would empty.
func (n *node) hasCompressed(q *wire.Request) bool {
	found, err := n.locate(q.Volume, q.Chunk, q.Layer)
	return err == nil && slices.ContainsFunc(found, func(l store.Located) bool { return l.Size > 0 })
}

// checkRescue compares each replica on some disks with what a client reads. The volume must be flushed and idle.
func (w *world) checkRescue(nodes []*node) {
	a, v := w.operator.serving(), w.meta.volume()
	if a == nil || w.shape.rot { // a block may be poisoned
		return
	}
	_, chain, _ := volume.Between(v.Layers, ids.LayerID(v.Top), nil, ids.LayerID(v.Top))
	for _, ch := range w.meta.chunks() {
		if w.failed != nil || ch.Index >= volumeBytes/chunkBytes {
			continue
		}
		image, got := make([]byte, chunkBytes), status.Unknown
		a.step(&volume.Submit{Ops: []*volume.Op{{Kind: volume.OpRead, Off: uint64(ch.Index) * chunkBytes, Len: chunkBytes, Data: image, User: func(k status.Kind) { got = k }}}})
		w.expect("a chunk is read", func() bool { return got == status.OK })
		for _, n := range nodes {
			if !holds(ch, n) {
				continue
			}
			found, err := n.locate(a.id, ids.ChunkID(ch.Id), chain...)
			if err != nil {
				w.violate("P2", "chunk %d cannot be rescued from %s: %v", ch.Index, n.name, err)
			}
			for i, l := range found {
				if !n.rescues(a.id, l, image[i*ids.BlockSize:][:ids.BlockSize]) {
					w.violate("P2", "block %d of chunk %d is wrong on the disk of %s: %+v", i, ch.Index, n.name, l)
				}
			}
		}
	}
}

// rescues reports whether a block on the disk has the wanted content. Of an encrypted one, it checks only the checksum.
func (n *node) rescues(v ids.VolumeID, l store.Located, want []byte) bool {
	b := make([]byte, ids.BlockSize)
	if l.Kind != wire.EntryData {
		return bytes.Equal(b, want)
	}
	if disk.ReadAt(n.disk.mem, b[:l.Bytes()], l.Offset) != nil || l.Size > 0 && !store.Decompress(b, b[:l.Bytes()]) {
		return false
	}
	if l.Size > 0 {
		n.w.reached["compressed block rescued"]++
	}
	return wire.SealedSum(v, l.Chunk, l.Layer, l.Block, l.Version, b, l.Tag) == l.Sum && (l.Tag != wire.Tag{} || bytes.Equal(b, want))
}
