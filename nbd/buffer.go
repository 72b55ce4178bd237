// This file pools the memory for requests' data.

package nbd

import (
	"math/bits"
	"sync"
)

// Buffer is pooled memory for one request's data, in powers of two from 4 KiB to MaxPayload. The
// servers' budgets bound the pools, and the garbage collector frees unused buffers.
type Buffer struct {
	Bytes []byte
	class int
}

const smallestBits = 12

var buffers [26 - smallestBits]sync.Pool

func init() {
	if 1<<(smallestBits+len(buffers)-1) != MaxPayload {
		panic("nbd: the largest buffer is not the largest payload")
	}
}

// GetBuffer returns a buffer of at least n bytes, for 0 < n ≤ MaxPayload. Its content is undefined.
func GetBuffer(n int) *Buffer {
	class := max(0, bits.Len(uint(n-1))-smallestBits)
	if b, ok := buffers[class].Get().(*Buffer); ok {
		return b
	}
	return &Buffer{Bytes: make([]byte, 1<<(smallestBits+class)), class: class}
}

// Put returns the buffer to its pool.
func (b *Buffer) Put() { buffers[b.class].Put(b) }
