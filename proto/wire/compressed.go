// This file defines how compressed blocks travel between stores. Only stores look inside them (chunk/store).

package wire

import "github.com/cairnstore/cairn/proto/ids"

// The sizes of a compressed block, in bytes.
const (
	CompressedUnit = 16
	MinCompressed  = 512
	MaxCompressed  = ids.BlockSize * 7 / 8
)

// Bytes returns the length of the entry's block in the data of a frame.
func (e *Entry) Bytes() int {
	if e.Size == 0 {
		return ids.BlockSize
	}
	return int(e.Size) * CompressedUnit
}

// ValidSize reports whether Size is 0, or that of a compressed block.
func (e *Entry) ValidSize() bool {
	return e.Size == 0 || e.Kind == EntryData && e.Tag == Tag{} && e.Bytes() >= MinCompressed && e.Bytes() <= MaxCompressed
}

// Holds reports whether data is the intact block of an EntryData, in the form that Size gives.
func (e *Entry) Holds(v ids.VolumeID, data []byte) bool {
	if e.Size == 0 {
		return SealedSum(v, e.Chunk, e.Layer, e.Block, e.Version, data, e.Tag) == e.Sum
	}
	return le.Uint32(data) == e.compressedSum(v, data)
}

// Stamp sets the first four bytes of a compressed block to its own checksum. That covers the rest, the block's
// identity and Sum, so the block can be verified and moved without decoding it.
func (e *Entry) Stamp(v ids.VolumeID, data []byte) { le.PutUint32(data, e.compressedSum(v, data)) }

func (e *Entry) compressedSum(v ids.VolumeID, data []byte) uint32 {
	return sumWord(BlockSum(v, e.Chunk, e.Layer, e.Block, e.Version, data[4:]), uint64(e.Sum))
}

// WholeBlocks returns the length of n bytes of data in a frame, which pads them.
func WholeBlocks(n int) int { return (n + ids.BlockSize - 1) / ids.BlockSize * ids.BlockSize }

// Padded returns data with zeros up to a whole block.
func Padded(data []byte) []byte {
	return append(data, make([]byte, WholeBlocks(len(data))-len(data))...)
}
