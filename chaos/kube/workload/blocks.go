// Package workload is what a pod does with its volume in the Kubernetes tests. It writes numbered
// blocks with checksums, a few in each generation, and flushes after every generation. A Ledger in
// the test's process remembers what was flushed, so that the next pod can prove that nothing is lost.
package workload

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
)

// Generation 1 writes the first blocks of a ring, generation 2 the next, and so on.
const (
	blockSize     = 4096
	stride        = 64 << 10 // distance between blocks
	ringBlocks    = 256
	perGeneration = 4
	lap           = ringBlocks / perGeneration // generations until a block is overwritten
)

// ErrData marks a block that is lost, stale or damaged, as opposed to an I/O error.
var ErrData = errors.New("wrong data")

// firstBlock returns the first of the blocks that a generation writes.
func firstBlock(generation uint64) int { return int((generation-1)%lap) * perGeneration }

// lastWrite returns the last generation up to limit that writes the block, or 0 if there is none.
func lastWrite(block int, limit uint64) uint64 {
	first := uint64(block/perGeneration) + 1
	if limit < first {
		return 0
	}
	return limit - (limit-first)%lap
}

// encode fills b with the block's number, the generation, a hash of the name, noise and a checksum.
func encode(b []byte, name string, block int, generation uint64) {
	owner := sha256.Sum256([]byte(name))
	binary.BigEndian.PutUint64(b, uint64(block))
	binary.BigEndian.PutUint64(b[8:], generation)
	copy(b[16:32], owner[:])
	rand.NewChaCha8([32]byte(b)).Read(b[32 : blockSize-4])
	binary.BigEndian.PutUint32(b[blockSize-4:], crc32.ChecksumIEEE(b[:blockSize-4]))
}

// decode returns the generation that wrote b, which is 0 for a block of zeros.
func decode(b []byte, name string, block int) (uint64, error) {
	owner := sha256.Sum256([]byte(name))
	switch {
	case bytes.Count(b, []byte{0}) == blockSize:
		return 0, nil
	case binary.BigEndian.Uint32(b[blockSize-4:]) != crc32.ChecksumIEEE(b[:blockSize-4]):
		return 0, fmt.Errorf("%w: block %d is damaged; it starts with %x", ErrData, block, b[:32])
	case !bytes.Equal(b[16:32], owner[:16]):
		return 0, fmt.Errorf("%w: block %d is from another writer than %s", ErrData, block, name)
	case binary.BigEndian.Uint64(b) != uint64(block):
		return 0, fmt.Errorf("%w: block %d holds block %d", ErrData, block, binary.BigEndian.Uint64(b))
	}
	return binary.BigEndian.Uint64(b[8:]), nil
}

// complete returns the newest generation that is whole, given the generation of every block. All
// generations up to flushed must be there. So must all before the newest one found, because a
// generation starts only after the flush of the one before.
func complete(found []uint64, flushed uint64) (uint64, error) {
	newest := flushed
	for _, g := range found {
		newest = max(newest, g)
	}
	whole := newest
	for block, g := range found {
		want := lastWrite(block, newest)
		switch {
		case g == want:
		case want == newest && newest > flushed && g == lastWrite(block, newest-1):
			whole = newest - 1
		default:
			return 0, wrongGeneration(block, g, want)
		}
	}
	return whole, nil
}

func wrongGeneration(block int, got, want uint64) error {
	if got == 0 {
		return fmt.Errorf("%w: block %d is empty, but generation %d wrote it", ErrData, block, want)
	}
	return fmt.Errorf("%w: block %d is from generation %d instead of %d", ErrData, block, got, want)
}
