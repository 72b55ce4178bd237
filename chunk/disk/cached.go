package disk

import (
	"bytes"
	"slices"
	"sync"
)

// cacheMaxBytes bounds a disk's cache; writes beyond it are done at once.
const cacheMaxBytes = 64 << 20

// pageBytes is what a cache writes back as a whole.
const pageBytes = 4096

// cache is writes that were answered and not done, as in a disk's own memory: a kill of
// the process loses them, which no kill does to writes that the kernel has.
type cache struct {
	flushing sync.Mutex // whoever has it writes

	mu    sync.Mutex // guards the fields below
	ops   []*Op      // in order; their buffers are ours
	bytes int64      // of all, ≤ cacheMaxBytes
}

// keep takes a write in, and returns its bytes; nil when there is no room for it.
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

// concerns reports whether op is a sync, or touches what is in the cache.
func (c *cache) concerns(op *Op) bool {
	end := op.Off + total(op.Bufs) + op.Len
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.ops, func(w *Op) bool {
		return op.Kind == Sync || w.Off < end && op.Off < w.Off+total(w.Bufs)
	})
}

// through returns a read that shows what is in the cache, and leaves it there.
func (c *cache) through(op *Op) *Op {
	c.mu.Lock()
	writes := slices.Clone(c.ops)
	c.mu.Unlock()
	read := *op
	read.Done = func(err error) {
		at := op.Off
		for _, b := range op.Bufs {
			for _, w := range writes {
				if from := max(at, w.Off); from < min(at+int64(len(b)), w.Off+total(w.Bufs)) {
					copy(b[from-at:], w.Bufs[0][from-w.Off:])
				}
			}
			at += int64(len(b))
		}
		op.Done(err)
	}
	return &read
}

// flush does what is in the cache. Each write stays in it until it is done.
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
