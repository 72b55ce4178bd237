// Package blockcache keeps the blocks that are read repeatedly in a fixed amount of memory.
//
// A key names one content of one block, so nothing is ever invalidated: an overwritten block has a new
// key, and its old content ages out. The user verifies checksums, as it does for data from a disk.
//
// The cache is set-associative. It admits a block that is offered for the second time while its set still
// remembers the first, so a scan or a backup displaces nothing. Within a set, CLOCK chooses the victim.
package blockcache

import (
	"fmt"
	"hash/maphash"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/ids"
)

const ways = 8

// Key identifies the content of a block.
type Key struct {
	Volume  ids.VolumeID
	Chunk   ids.ChunkID
	Version ids.Version
	Layer   ids.LayerID
	Block   ids.Block
	Sum     uint32
}

// Cache is safe for concurrent use.
type Cache struct {
	seed maphash.Seed // secret, so that no tenant can choose keys with the hash of another's
	sets []set
	data []byte // way by way; outside the heap, where it would double the garbage that Go allows
}

type set struct {
	mu       sync.Mutex   // guards the fields below, and the set's data
	hashes   [ways]uint64 // of the blocks' keys; 0: empty
	offered  [ways]uint32 // parts of the hashes of blocks that were offered once
	read     [ways]bool   // since the hand has passed
	hand     uint8
	nextNote uint8 // in offered

	hits, offers uint64
}

// New returns a cache of at most so many bytes, which it takes from the system as it fills. With 0, it
// holds nothing.
func New(bytes uint64) (*Cache, error) {
	c := &Cache{seed: maphash.MakeSeed(), sets: make([]set, bytes/(ways*ids.BlockSize))}
	if len(c.sets) == 0 {
		return c, nil
	}
	data, err := unix.Mmap(-1, 0, len(c.sets)*ways*ids.BlockSize, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS|unix.MAP_NORESERVE)
	if err != nil {
		return nil, fmt.Errorf("cannot reserve %s for the read cache: %w", ids.FormatSize(bytes), err)
	}
	for _, advice := range []int{unix.MADV_NOHUGEPAGE, unix.MADV_DONTDUMP, unix.MADV_DONTFORK} {
		_ = unix.Madvise(data, advice) // only saves memory, and spares a core dump the data of guests
	}
	c.data = data
	runtime.AddCleanup(c, func(data []byte) { _ = unix.Munmap(data) }, data) // a hung read may outlive any Close
	return c, nil
}

// locate returns a key's set and hash. Consecutive blocks have consecutive sets, which fills them evenly.
func (c *Cache) locate(k Key) (n int, hash uint64) {
	first := (uint64(k.Volume)<<32 + uint64(k.Chunk)) * 0x9e3779b97f4a7c15 >> 8
	return int((first + uint64(k.Block)) % uint64(len(c.sets))), maphash.Comparable(c.seed, k) | 1
}

func (c *Cache) block(n, way int) []byte {
	return c.data[(way*len(c.sets)+n)*ids.BlockSize:][:ids.BlockSize]
}

// Get copies a block to dst, and reports whether the cache has it.
func (c *Cache) Get(k Key, dst []byte) bool {
	if len(c.sets) == 0 {
		return false
	}
	n, hash := c.locate(k)
	s := &c.sets[n]
	s.mu.Lock()
	way := slices.Index(s.hashes[:], hash)
	if way >= 0 {
		s.read[way] = true
		s.hits++
		copy(dst, c.block(n, way))
	}
	s.mu.Unlock()
	runtime.KeepAlive(c)
	return way >= 0
}

// Offer reports a block that was read from a disk and verified. It replaces a copy that the cache has.
func (c *Cache) Offer(k Key, data []byte) {
	if len(c.sets) == 0 {
		return
	}
	n, hash := c.locate(k)
	s := &c.sets[n]
	s.mu.Lock()
	s.offers++
	if way := s.admit(hash); way >= 0 {
		copy(c.block(n, way), data)
	}
	s.mu.Unlock()
	runtime.KeepAlive(c)
}

// Usage returns the cache's capacity, and the totals of Get's hits and of Offer, all in bytes.
func (c *Cache) Usage() (capacity, hits, offers uint64) {
	for i := range c.sets {
		s := &c.sets[i]
		s.mu.Lock()
		hits, offers = hits+s.hits, offers+s.offers
		s.mu.Unlock()
	}
	return uint64(len(c.data)), hits * ids.BlockSize, offers * ids.BlockSize
}

// admit returns the way that takes a block, or -1.
func (s *set) admit(hash uint64) int {
	if way := slices.Index(s.hashes[:], hash); way >= 0 {
		return way
	}
	note := slices.Index(s.offered[:], uint32(hash))
	if note < 0 {
		s.offered[s.nextNote], s.nextNote = uint32(hash), (s.nextNote+1)%ways
		return -1
	}
	s.offered[note] = 0
	for ; s.read[s.hand]; s.hand = (s.hand + 1) % ways {
		s.read[s.hand] = false
	}
	way := s.hand
	s.hashes[way], s.hand = hash, (way+1)%ways
	return int(way)
}
