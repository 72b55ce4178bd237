// Package disk is the asynchronous I/O interface between a store and its disk. Operations are
// submitted and complete later, so a slow or hung disk only delays completions.
//
// There are three implementations of [Disk]: [File] for a file or block device, [Mem] for an
// in-memory disk that simulates crashes, and [Faulty], which injects faults into another disk
// according to rules. A [Stage] gathers the writes to a log in front of any of them. The package knows no on-disk format, keeps no checksums and never retries.
package disk

import (
	"time"
	"unsafe"

	"github.com/cairnstore/cairn/proto/status"
)

// Kind is the type of an operation.
type Kind uint8

// The operations.
const (
	Read  Kind = iota // fill Bufs from Off
	Write             // write Bufs at Off; survives a kill of the process, not a power loss
	Sync              // make every write completed before Submit survive a power loss
	// Discard declares that Len bytes at Off are no longer needed. Until they are rewritten, each
	// sector reads as zeros or as its old content. A disk that cannot release space returns
	// EOPNOTSUPP.
	Discard
	// Allocate reserves space for writes to Len bytes at Off. If there is none, it fails with
	// status.NoSpace and changes nothing.
	Allocate
	kinds
)

var kindNames = [kinds]string{Read: "read", Write: "write", Sync: "sync", Discard: "discard", Allocate: "allocate"}

// String returns the name that rules use.
func (k Kind) String() string {
	if k < kinds {
		return kindNames[k]
	}
	return "?"
}

// Op is one disk operation. The disk owns it until Done is called.
type Op struct {
	Kind Kind
	// Direct requests direct I/O. It is used if the disk supports it and Off and the address and
	// length of all Bufs are multiples of Align. The result is the same either way.
	Direct bool
	// Log marks a write that extends a store's log. A Stage keeps it in memory for a while. Such
	// writes are submitted one at a time, and are aligned for direct I/O.
	Log bool
	// Durable makes a write complete only once it would survive a power loss. It says nothing about
	// other writes.
	Durable bool
	// Prompt marks a read that a client waits for, and whose Done is brief. It may complete on an event
	// loop, or from a Stage alone.
	Prompt bool
	Off    int64 // bytes
	Len    int64 // bytes, above 0; Discard and Allocate only
	Bufs   [][]byte
	// Done is called exactly once, from any goroutine, possibly before Submit returns. A nil error
	// means that every byte was transferred. Done must not wait for another operation.
	Done func(error)
	// Burst is for Done to read. It is nil unless the disk completes the operation as part of one.
	Burst *Burst

	submitted time.Duration // for a File's Latency
	began     time.Duration // when an event loop took the read
}

// Burst is a series of operations of one disk that complete together, on one goroutine. Their Done functions can
// leave work for its end, and so do it once for all.
type Burst struct {
	// Rest is that work, or nil. It belongs to the disk's user.
	Rest interface{ Finish() }
}

// Complete calls the Done function of op.
func (b *Burst) Complete(op *Op, err error) {
	op.Burst = b
	op.Done(err)
}

// End follows the last Complete.
func (b *Burst) End() {
	if b.Rest != nil {
		b.Rest.Finish()
	}
}

// Disk is a fixed-size array of bytes.
type Disk interface {
	Submit(op *Op)
	Size() int64
	Close() error
}

// Immediate is a Disk that can sometimes answer a read from memory.
type Immediate interface {
	// ReadNow fills b from off if it can do so without blocking, and reports whether it did. If
	// not, the content of b is undefined.
	ReadNow(b []byte, off int64) bool
}

// Align is the alignment that direct I/O requires of offsets, buffer addresses and lengths.
const Align = 4096

// Aligned returns n zeroed bytes whose address is a multiple of Align.
func Aligned(n int) []byte {
	b := make([]byte, n+Align)
	skip := 0
	if r := int(uintptr(unsafe.Pointer(unsafe.SliceData(b))) % Align); r > 0 {
		skip = Align - r
	}
	return b[skip : skip+n : skip+n]
}

// aligned reports whether op is aligned for direct I/O.
func (op *Op) aligned() bool {
	for _, b := range op.Bufs {
		if len(b)%Align != 0 || uintptr(unsafe.Pointer(unsafe.SliceData(b)))%Align != 0 {
			return false
		}
	}
	return op.Off%Align == 0
}

// do submits op and waits for it.
func do(d Disk, op *Op) error {
	ch := make(chan error, 1)
	op.Done = func(err error) { ch <- err }
	d.Submit(op)
	return <-ch
}

// ReadAt fills b from off and waits.
func ReadAt(d Disk, b []byte, off int64) error {
	return do(d, &Op{Kind: Read, Off: off, Bufs: [][]byte{b}})
}

// WriteAt writes b at off and waits. It is not yet durable.
func WriteAt(d Disk, b []byte, off int64) error {
	return do(d, &Op{Kind: Write, Off: off, Bufs: [][]byte{b}})
}

// SyncAll makes all completed writes durable and waits.
func SyncAll(d Disk) error { return do(d, &Op{Kind: Sync}) }

// AllocateAt reserves space for n bytes at off and waits.
func AllocateAt(d Disk, off, n int64) error { return do(d, &Op{Kind: Allocate, Off: off, Len: n}) }

func total(bufs [][]byte) int64 {
	var n int64
	for _, b := range bufs {
		n += int64(len(b))
	}
	return n
}

// checkBounds returns an error unless op is valid for a disk of size bytes.
func (op *Op) checkBounds(size int64) error {
	if op.Kind == Sync {
		return nil
	}
	if op.Kind >= kinds {
		return status.Errorf(status.Invalid, "unknown disk operation %d", op.Kind)
	}
	n := total(op.Bufs) + op.Len
	if op.Len <= 0 && (op.Kind == Discard || op.Kind == Allocate) { // the kernel rejects this on some disks only
		return status.Errorf(status.Invalid, "%s of zero bytes at %d", op.Kind, op.Off)
	}
	if op.Off < 0 || n < 0 || op.Off > size || n > size-op.Off {
		return status.Errorf(status.Invalid, "%s of %d bytes at %d goes beyond the end of the disk at %d", op.Kind, n, op.Off, size)
	}
	return nil
}
