// This file reads the node's own state, for monitoring that must work without a quorum.

package server

import (
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// ReadLocal calls f with the state that this node has applied, which may be outdated.
func (s *Server) ReadLocal(f func(state.KV)) error {
	if s.ctx.Err() != nil {
		return status.New(status.Shutdown, "this metadata node is shutting down")
	}
	return s.fsm.read(f)
}
