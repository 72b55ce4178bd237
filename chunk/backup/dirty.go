package backup

import "math/bits"

// Dirty is the set of pieces that a backup must read: a bitmap of pieces for each chunk.
type Dirty map[uint32]uint64

// Add marks the pieces that overlap n bytes at off.
func (d Dirty) Add(off, n uint64) {
	if n == 0 {
		return
	}
	for p := off / PieceBytes; p <= (off+n-1)/PieceBytes; p++ {
		d[uint32(p/ChunkPieces)] |= 1 << (p % ChunkPieces)
	}
}

// Bytes returns an upper bound on the number of bytes to read.
func (d Dirty) Bytes() (n int64) {
	for _, m := range d {
		n += int64(bits.OnesCount64(m)) * PieceBytes
	}
	return n
}

// wholeChunk marks all pieces of a chunk.
const wholeChunk = ^uint64(0)

// addResized marks the pieces in which a volume of a size differs from a backup of another size.
func (d Dirty) addResized(from *Index, size uint64) {
	if end := min(from.SizeBytes, size); from.SizeBytes != size {
		d.Add(end, min(1, end%PieceBytes)) // a piece that spans either size changes
		if from.Chunks[uint32(end/ChunkBytes)] != "" && end == size {
			d.Add(end, -end%ChunkBytes) // pieces beyond a smaller size are dropped
		}
	}
}
