// This file finds the members whose stores have stopped while their connections stay open. No client
// request may ever go to such a store, and background work would choose it again after each failure.

package volume

import (
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// storeStopped reports whether a reply shows that the store will fail all further requests. The failed
// read of a block is status.Corrupt.
func storeStopped(rep *wire.Reply) bool {
	missing := rep.Status == status.NotFound && rep.Kind == wire.Damaged // it names neither a chunk nor a layer
	return missing || rep.Status == status.IO || rep.Status == status.Shutdown
}

// memberStopped takes r out of service after such a reply, unless the request's own handler has done so.
func (e *Engine) memberStopped(r *replica, rep *wire.Reply) {
	switch {
	case !r.readable() || e.state == Ended || e.recovery != nil:
	case e.attach != nil:
		e.attachFailed(r, rep)
	default:
		e.requestFailed(r, rep)
	}
}
