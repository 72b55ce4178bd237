// This file implements the checksums of frames, blocks and the store's records.

package wire

import (
	"hash/crc32"

	"github.com/cairnstore/cairn/proto/ids"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksum returns the CRC-32C (Castagnoli) of b.
func Checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// BlockSum returns the end-to-end checksum of one block: CRC-32C over the data (BlockSize bytes)
// followed by the block's identity, so that a block with the wrong address or version also fails
// verification.
func BlockSum(v ids.VolumeID, c ids.ChunkID, l ids.LayerID, b ids.Block, ver ids.Version, data []byte) uint32 {
	return blockSum(data, &identity{uint64(v), uint64(c), uint64(ver), uint64(l) | uint64(b)<<32})
}

// identity is what follows a block's data in its checksum, as little-endian words.
type identity [4]uint64

// portableBlockSum is blockSum for any CPU and any length.
func portableBlockSum(data []byte, id *identity) uint32 {
	sum := Checksum(data)
	for _, x := range id {
		sum = sumWord(sum, x)
	}
	return sum
}

// SealedSum is BlockSum over the ciphertext, followed by the tag. For an unencrypted block, whose
// tag is zero, it equals BlockSum.
func SealedSum(v ids.VolumeID, c ids.ChunkID, l ids.LayerID, b ids.Block, ver ids.Version, data []byte, tag Tag) uint32 {
	sum := BlockSum(v, c, l, b, ver, data)
	if tag == (Tag{}) {
		return sum
	}
	return sumWord(sumWord(sum, le.Uint64(tag[:])), le.Uint64(tag[8:]))
}

// sliced[i] holds the CRC-32C of each byte followed by i zero bytes.
var sliced = func() (t [8]crc32.Table) {
	t[0] = *castagnoli
	for b := range t[0] {
		for i := 1; i < len(t); i++ {
			t[i][b] = t[0][byte(t[i-1][b])] ^ t[i-1][b]>>8
		}
	}
	return t
}()

// sumWord is crc32.Update for the eight little-endian bytes of x. crc32.Update would make them
// escape to the heap, costing several allocations per block along the data path. (Slicing by 8,
// after Kounavis and Berry, "A Systematic Approach to Building High Performance Software-based CRC
// Generators", 2005.)
func sumWord(sum uint32, x uint64) uint32 {
	x ^= uint64(^sum)
	return ^(sliced[7][byte(x)] ^ sliced[6][byte(x>>8)] ^ sliced[5][byte(x>>16)] ^ sliced[4][byte(x>>24)] ^
		sliced[3][byte(x>>32)] ^ sliced[2][byte(x>>40)] ^ sliced[1][byte(x>>48)] ^ sliced[0][x>>56])
}
