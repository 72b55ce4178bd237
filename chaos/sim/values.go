// This file turns the values that clients write into bytes, and back.

package sim

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
)

// The bytes of a value are copies of it, which compress to almost nothing. Runs with compression write values from
// firstNoisy on instead. Each of their sectors has a seed, the seed mixed with the value, random bytes, and zeros.
const firstNoisy = 1_000_000_000

// noiseBytes says, by value, where the zeros of a sector begin. The blocks get the least compressed size, about half
// of theirs, a size on either side of the largest, and none.
var noiseBytes = [...]int{16, 16, 120, 200, 280, 424, 440, sectorBytes}

func isNoisy(id uint64) bool { return id/firstNoisy == 1 }

// anyValue, tinyValue and randomValue return the nth value whose blocks compress in any way, best, and not at all.
func anyValue(n uint64) uint64    { return firstNoisy + n%firstNoisy }
func tinyValue(n uint64) uint64   { return anyValue(n * uint64(len(noiseBytes))) }
func randomValue(n uint64) uint64 { return tinyValue(n) + uint64(len(noiseBytes)) - 1 }

// fill writes a value into whole sectors.
func fill(b []byte, id uint64) {
	if !isNoisy(id) {
		for i := 0; i < len(b); i += 8 {
			binary.LittleEndian.PutUint64(b[i:], id)
		}
		return
	}
	seeds := rand.NewPCG(id, id)
	for sector := range slices.Chunk(b, sectorBytes) {
		fillSector(sector, id, seeds.Uint64())
	}
}

func fillSector(b []byte, id, seed uint64) {
	binary.LittleEndian.PutUint64(b, seed)
	binary.LittleEndian.PutUint64(b[8:], seed^id)
	noise, end := rand.NewPCG(seed, id), noiseBytes[id%uint64(len(noiseBytes))]
	for i := 16; i < end; i += 8 {
		binary.LittleEndian.PutUint64(b[i:], noise.Uint64())
	}
	clear(b[end:])
}

// decode returns the value in a register's bytes, and false if they mix several writes.
func decode(b []byte) (uint64, bool) {
	first := binary.LittleEndian.Uint64(b)
	id := first ^ binary.LittleEndian.Uint64(b[8:])
	if !isNoisy(id) {
		return first, bytes.Equal(b[8:], b[:len(b)-8])
	}
	var want [sectorBytes]byte
	for sector := range slices.Chunk(b, sectorBytes) {
		if fillSector(want[:], id, binary.LittleEndian.Uint64(sector)); !bytes.Equal(sector, want[:]) {
			return id, false
		}
	}
	return id, true
}
