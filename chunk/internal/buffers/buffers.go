// Package buffers recycles the memory of reads. Its buffers are aligned for direct I/O. A buffer that is
// never returned is left to the garbage collector.
package buffers

import (
	"math/bits"
	"sync"
	"unsafe"
)

// Capacities are powers of two, from one block to the largest read.
const (
	align   = 4096
	classes = 11
)

// pools hold pointers to first bytes, because a slice would be allocated for each Put.
var pools [classes]sync.Pool

func classOf(n int) int { return bits.Len(uint(max(n, 1)-1) / align) }

// Get returns n bytes with arbitrary content.
func Get(n int) []byte {
	class := classOf(n)
	size := align << class
	if class < classes {
		if first, ok := pools[class].Get().(*byte); ok {
			return unsafe.Slice(first, size)[:n]
		}
	}
	b := make([]byte, size) // in practice, Go aligns these sizes
	if misalignment(b) > 0 {
		b = make([]byte, size+align)
		b = b[(align-misalignment(b))%align:]
	}
	return b[:n:size]
}

func misalignment(b []byte) int { return int(uintptr(unsafe.Pointer(unsafe.SliceData(b))) % align) }

// Put takes back a result of Get, which nothing may use afterwards.
func Put(b []byte) {
	if class := classOf(cap(b)); class < classes && cap(b) == align<<class {
		pools[class].Put(unsafe.SliceData(b))
	}
}
