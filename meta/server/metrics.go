// This file exposes a node's counters and status for metrics.

package server

import (
	"sync/atomic"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/pb"
)

// Counts holds a node's request counters since its start.
type Counts struct {
	Commands, Refused, Queries, Renewals uint64
	Watchers                             int64
}

type counters struct{ commands, refused, queries, renewals atomic.Uint64 }

// Counts returns this node's request counters.
func (s *Server) Counts() Counts {
	c := &s.counters
	return Counts{c.commands.Load(), c.refused.Load(), c.queries.Load(), c.renewals.Load(), s.watches.Load()}
}

// NodeInfo returns this node's status.
func (s *Server) NodeInfo() *pb.NodeReply { return s.node() }

// Census returns the leader's summary of the cluster, or nil if this node is not the leader.
func (s *Server) Census() *leader.Census {
	t, err := s.lead()
	if err != nil {
		return nil
	}
	c, err := t.Census(linux.SinceBoot())
	if err != nil {
		return nil
	}
	return c
}
