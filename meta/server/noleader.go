package server

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// notLeader is the error of every call that only a leader can answer.
func (s *Server) notLeader() error {
	if s.removed.Load() {
		return s.errRemoved()
	}
	r := s.raft.Load()
	if r == nil {
		return status.Errorf(status.Unavailable, "metadata node %s is starting: it waits for its peers", s.cfg.ID)
	}
	if _, id := r.LeaderWithID(); id != "" && string(id) != s.id {
		return status.Errorf(status.Unavailable, "metadata node %s is not the leader, %s is", nameOf(s.id), nameOf(string(id)))
	}
	return s.noQuorum()
}

// noQuorum names who is missing, asked at most once a second.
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
		return status.Errorf(status.Unavailable, "metadata node %s is in no cluster: `cairn meta add` adds it to one", nameOf(s.id))
	case q.names == "":
		return status.Errorf(status.Unavailable, "the metadata cluster has no leader now: its %d nodes are electing one", n)
	}
	return status.Errorf(status.Unavailable, "the metadata cluster has no leader: %d of its %d nodes must be up, and %s did not answer node %s", n/2+1, n, q.names, nameOf(s.id))
}

const missingTimeout = 500 * time.Millisecond // to find out who does not answer

// unreachable is who did not answer when last asked.
type unreachable struct {
	mu    sync.Mutex // guards both below, and lets one ask at a time
	at    time.Duration
	names string
}

// leaderAPI is where to ask instead, "" if unknown.
func (s *Server) leaderAPI() string {
	if r := s.raft.Load(); r != nil {
		if _, id := r.LeaderWithID(); id != "" {
			p, _ := s.member(id)
			return p.APIAddr
		}
	}
	return ""
}
