// This file simulates a volatile write cache for Faulty.

package disk

import (
	"bytes"
	"slices"
	"sync"
)

// cacheMaxBytes limits the cache. Writes that do not fit go straight to the disk.
const cacheMaxBytes = 64 << 20

// pageBytes is the unit that the cache writes back atomically.
const pageBytes = 4096

// cache holds writes that were acknowledged but not performed, like a disk's volatile cache.
// Killing the process loses them, unlike writes that have reached the kernel.
type cache struct {
	flushing sync.Mutex // held while writing back

	mu    sync.Mutex // guards the fields below
	ops   []*Op      // in order; the cache owns their buffers
	bytes int64      // total, ≤ cacheMaxBytes
}

// keep adds a write to the cache and returns its data, or nil if it does not fit.
func (c *cache) keep(op *Op) []byte {
	n := total(op.Bufs)
	b := append(Aligned(int(n))[:0], bytes.Join(op.Bufs, nil)...)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bytes+n > cacheMaxBytes {
		return nil
	}
	c.bytes += n
	c.ops = append(c.ops, &Op{Kind: Write, Off: op.Off, Bufs: [][]byte{b}})
	return b
}

// concerns reports whether op overlaps a cached write, or is a sync while writes are cached.
func (c *cache) concerns(op *Op) bool {
	end := op.Off + total(op.Bufs) + op.Len
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.ops, func(w *Op) bool {
		return op.Kind == Sync || w.Off < end && op.Off < w.Off+total(w.Bufs)
	})
}

// through returns a read that overlays the cached writes on its result without flushing them.
func (c *cache) through(op *Op) *Op {
	c.mu.Lock()
	defer c.mu.Unlock()
	return overlaid(op, slices.Clone(c.ops))
}

// flush performs the cached writes. Each stays in the cache until it has completed.
func (c *cache) flush(under Disk) error {
	c.flushing.Lock()
	defer c.flushing.Unlock()
	c.mu.Lock()
	ops := slices.Clone(c.ops)
	c.mu.Unlock()
	for _, w := range ops {
		if err := WriteAt(under, w.Bufs[0], w.Off); err != nil {
			return err
		}
		c.mu.Lock()
		c.ops, c.bytes = c.ops[1:], c.bytes-total(w.Bufs)
		c.mu.Unlock()
	}
	return nil
}
