// This file reads the node's own state, for monitoring that must work without a quorum.

package server

import (
	"cmp"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// ReadLocal calls f with the state that this node has applied, which may be outdated.
func (s *Server) ReadLocal(f func(state.KV)) error {
	result := status.New(status.Shutdown, "this metadata node is shutting down")
	if s.ctx.Err() != nil {
		return result
	}
	err := s.fsm.read(func(kv state.KV) {
		if s.ctx.Err() == nil { // otherwise the state may have been closed meanwhile
			result = nil
			f(kv)
		}
	})
	return cmp.Or(err, result)
}
