package volume

import "github.com/cairnstore/cairn/chunk/disk"

// Target is what clients of a volume read and write: the volume itself on the
// host that has it, or what stands for it there. Its methods are called from many
// goroutines.
type Target interface {
	Size() uint64
	ReadOnly() bool
	// Submit takes a batch of operations, valid and inside Size. Each comes back
	// once through op.User.(Completer), from any goroutine, perhaps before Submit
	// returns; until then it, its Data and States belong to the target.
	// The slice is the caller's again when Submit returns.
	Submit(ops []*Op)
	// Extents describes [off, off+n) from off on, coarsely: never a hole where a
	// write may have been acknowledged. How single blocks are stored, a read with
	// States tells.
	Extents(off, n uint64) []Extent
}

// Corking is a Target that may have a disk in this process.
type Corking interface {
	// SubmitCorked is Submit for a caller who will have nothing else to do. It returns the
	// disk that it has corked, or nil: the caller uncorks it without waiting for anything.
	SubmitCorked(ops []*Op) disk.Corker
}

// Exports finds targets by name. The error kinds of Open reach the client:
// NotFound, Permission, Shutdown and so on.
type Exports interface {
	List() []string
	Open(name string) (Target, error)
}
