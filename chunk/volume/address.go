package volume

import "github.com/cairnstore/cairn/proto/ids"

// SetAddress notes where a store is now, whether it is a member or holds an origin's data.
// An address is not part of the membership, and changes without a new revision.
func (e *Engine) SetAddress(store ids.StoreID, host, addr string) {
	if r := e.byStore[store]; r != nil {
		r.host, r.addr = host, addr
	}
}

// Reachable reports whether the replica at an index answers as an in-sync member or as a
// source of an origin's data should.
func (e *Engine) Reachable(i int) bool {
	r := e.replicas[i]
	return r.up && (r.foreign || r.readable())
}
