package volume

// Target is the block device that a volume's clients read and write: the volume itself on the host
// that holds it, or a proxy for it. Its methods are called concurrently.
type Target interface {
	Size() uint64
	ReadOnly() bool
	// Submit starts a batch of operations, which must be valid and within Size. Each is returned
	// exactly once through op.User.(Completer), from any goroutine, possibly before Submit returns.
	// Until then the Op, its Data and its States belong to the target. The caller may reuse the
	// slice once Submit returns. Submit is called on an event loop, and should not block.
	Submit(ops []*Op)
	// Extents coarsely describes the allocation of [off, off+n), starting at off. It never reports
	// a hole where a write may have been acknowledged. For the status of single blocks, use a read
	// with States.
	Extents(off, n uint64) []Extent
}

// Exports looks up targets by name. The error kind that Open returns (NotFound, Permission,
// Shutdown and so on) is passed on to the client.
type Exports interface {
	List() []string
	Open(name string) (Target, error)
}
