package backup

import (
	"io"
	"math/bits"
)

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

// Mapped is a snapshot, or the target of a restore, that knows where it holds zeros. Those pieces are not read.
type Mapped interface {
	// NextData returns a function that finds the first piece that may hold data, at or after the piece at an
	// offset, or else end. Its arguments increase.
	NextData(end int64) func(off int64) int64
}

// knownZeros returns those among the pieces of chunk c that a disk of a size knows to be zeros.
func knownZeros(disk io.ReaderAt, size uint64, c uint32, among uint64) (zero uint64) {
	mapped, ok := disk.(Mapped)
	if !ok || among == 0 {
		return 0
	}
	begin := int64(c) * ChunkBytes
	next := mapped.NextData(min(int64(size), begin+int64(bits.Len64(among))*PieceBytes))
	for ; among != 0; among &= among - 1 {
		p := bits.TrailingZeros64(among)
		if off := begin + int64(p)*PieceBytes; next(off) > off {
			zero |= 1 << p
		}
	}
	return zero
}
