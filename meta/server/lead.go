package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// term is one term of this node as the leader. What it remembers ends with the term.
type term struct {
	*leader.Term // nil until the term is ready; set under Server.mu
	number       uint64

	ready  sync.Mutex // held while the barrier runs; guards passed
	passed bool       // every command committed by earlier leaders is applied here

	live live
}

// lead returns the running term, ready to serve, or an Unavailable error.
//
// The term is read before and after the state: raft leaves the leader state
// before it raises the term, so an unchanged term means that this node led in
// exactly that term at that moment, and since is not before the election.
func (s *Server) lead() (*term, error) {
	r := s.raft.Load()
	if r == nil || s.ctx.Err() != nil {
		return nil, s.notLeader()
	}
	number := r.CurrentTerm()
	if r.State() != raft.Leader || r.CurrentTerm() != number || s.trans.resignedIn(number) {
		return nil, s.notLeader()
	}
	s.mu.Lock()
	failed := s.err
	if s.term == nil || s.term.number < number {
		s.term = &term{number: number}
	}
	t := s.term
	s.mu.Unlock()
	if failed != nil {
		return nil, status.Errorf(status.Unavailable, "metadata node %s has failed: %w", s.cfg.ID, failed)
	}
	if t.number != number {
		return nil, s.notLeader()
	}
	return t, s.makeReady(r, t)
}

// newTerm makes the memory of a term that is ready. Hosts' silence counts from now: no
// heartbeat was answered during the barrier, which takes seconds on slow disks.
func (s *Server) newTerm(number uint64) *leader.Term {
	return leader.New(leader.Config{
		Since: linux.SinceBoot(), Lease: s.cfg.Lease, Session: fmt.Sprintf("queue-%s-%d-%s", s.cfg.ID, number, ids.NewStoreID().Short()),
		State: node{s}, Log: node{s}, Placer: s.cfg.Placer, Silent: s.grants.Silent(), Grantors: &grantors{s: s, told: map[string]told{}}, Today: s.fsm.clock.today})
}

// lastTerm returns the last term in which this node led, if it became ready.
func (s *Server) lastTerm() *term {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term == nil || s.term.Term == nil {
		return nil
	}
	return s.term
}

// makeReady runs the one barrier of a term: after it, what earlier leaders
// committed is applied here.
func (s *Server) makeReady(r *raft.Raft, t *term) error {
	t.ready.Lock()
	defer t.ready.Unlock()
	if t.passed {
		return nil
	}
	defer s.flight.begin()()
	if err := s.answer(r.Barrier(s.enqueueWait())); err != nil {
		return status.Errorf(status.Unavailable, "the new metadata leader is not ready: %w", err)
	}
	if err := s.beginRestored(); err != nil {
		return status.Errorf(status.Unavailable, "the new metadata leader is not ready: %w", err)
	}
	s.mu.Lock()
	t.Term, t.passed = s.newTerm(t.number), true
	s.mu.Unlock()
	s.log.Info("leading the metadata cluster", "term", t.number)
	return nil
}

// leads reports whether this node takes itself for the leader.
func (s *Server) leads() bool {
	r := s.raft.Load()
	return r != nil && r.State() == raft.Leader
}

// watchLeadership begins a term as soon as raft says so, not only when
// somebody asks: the wait for older leases counts from then.
func (s *Server) watchLeadership() {
	for {
		select {
		case <-s.ctx.Done():
			return
		case leads := <-s.raft.Load().LeaderCh():
			if !leads {
				s.log.Info("no longer leading the metadata cluster")
				continue
			}
			if _, err := s.lead(); err != nil {
				s.log.Info("elected, and not ready", "err", err)
			}
		}
	}
}

// answer is f's outcome, unless the node ends first: at its shutdown raft drops
// what is committed and waits for the state machine, and answers it never.
func (s *Server) answer(f raft.Future) error {
	got := make(chan error, 1)
	go func() { got <- f.Error() }()
	select {
	case err := <-got:
		return err
	case <-s.done:
		return raft.ErrRaftShutdown
	}
}

const enqueueTimeout = time.Second // to get into raft's queue

// commit puts a command through raft and returns what the state machine said.
func (s *Server) commit(b []byte) (*pb.Result, error) {
	defer s.flight.begin()()
	f := s.raft.Load().Apply(b, s.enqueueWait())
	if err := s.answer(f); err != nil {
		switch {
		case errors.Is(err, raft.ErrNotLeader):
			return nil, s.notLeader()
		case errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
			return nil, status.Errorf(status.Unavailable, "the metadata leader is overloaded (%w): ask again", err)
		}
		return nil, status.Errorf(status.Unknown, "whether the command was done is unknown (%w): ask again with the same number", err)
	}
	if res, ok := f.Response().(*pb.Result); ok {
		return res, nil
	}
	return nil, status.Errorf(status.Unknown, "whether the command was done is unknown (this node has ended): ask again with the same number")
}

// answerTime is kept of a caller's deadline to tell it why.
const answerTime = 50 * time.Millisecond

// waitUntil waits for a moment of CLOCK_BOOTTIME, or says why not: the caller's
// time is nearly up, or this node is closing.
func (s *Server) waitUntil(ctx context.Context, end time.Duration) error {
	if d, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, d.Add(-answerTime))
		defer cancel()
	}
	for {
		left := end - linux.SinceBoot()
		if left <= 0 {
			return nil
		}
		select {
		case <-time.After(left):
		case <-ctx.Done():
			return fmt.Errorf("%v are left of it", (end - linux.SinceBoot()).Round(time.Millisecond))
		case <-s.ctx.Done():
			return status.Errorf(status.Shutdown, "this node is closing")
		}
	}
}
