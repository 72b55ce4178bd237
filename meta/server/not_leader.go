// This file builds the errors that a node returns when it is not the leader.

package server

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// notLeader returns the error for a call that only the leader can serve.
func (s *Server) notLeader() error {
	if s.removed.Load() {
		return s.errRemoved()
	}
	r := s.raft.Load()
	if r == nil {
		return status.Errorf(status.Unavailable, "metadata node %s is starting and waiting for its peers", s.cfg.ID)
	}
	if _, id := r.LeaderWithID(); id != "" && string(id) != s.id {
		return status.Errorf(status.Unavailable, "metadata node %s is not the leader, %s is", nameOf(s.id), nameOf(string(id)))
	}
	return s.noQuorum()
}

// noQuorum returns an error that names the unreachable nodes. It probes them at most once a second.
func (s *Server) noQuorum() error {
	q := &s.unreachable
	q.mu.Lock()
	defer q.mu.Unlock()
	n := len(voters(s.servers()))
	if now := linux.SinceBoot(); q.at == 0 || now-q.at > time.Second {
		ctx, cancel := context.WithTimeout(s.ctx, missingTimeout)
		q.names = s.missing(ctx)
		cancel()
		q.at = linux.SinceBoot()
	}
	switch {
	case n == 0:
		return status.Errorf(status.Unavailable, "metadata node %s is not in a cluster: add it with `cairn meta add`", nameOf(s.id))
	case q.names == "":
		return status.Errorf(status.Unavailable, "the metadata cluster has no leader now: its %d nodes are electing one", n)
	}
	return status.Errorf(status.Unavailable, "the metadata cluster has no leader: %d of its %d nodes must be up for a quorum, and %s did not respond to node %s", n/2+1, n, q.names, nameOf(s.id))
}

const missingTimeout = 500 * time.Millisecond // for probing the other nodes

// unreachable caches the nodes that did not respond to the last probe.
type unreachable struct {
	mu    sync.Mutex // guards both below, and serializes probes
	at    time.Duration
	names string
}

// leaderAPI returns the leader's API address, or "" if it is unknown.
func (s *Server) leaderAPI() string {
	if r := s.raft.Load(); r != nil {
		if _, id := r.LeaderWithID(); id != "" {
			p, _ := s.member(id)
			return p.APIAddr
		}
	}
	return ""
}
