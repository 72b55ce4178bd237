// This file tracks this node's terms as leader and commits commands through raft.

package server

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// term is one term of this node as the leader. Its in-memory state is discarded when the term ends.
type term struct {
	*leader.Term // nil until the term is ready; set under Server.mu
	number       uint64

	ready  sync.Mutex // held while the barrier runs; guards passed
	passed bool       // every command committed by earlier leaders is applied here

	serves   atomic.Bool // the state has reached state.MinFormat
	yielding sync.Mutex  // held by yieldTo
	warned   sync.Once   // by checkNoEarlierHost

	live storedUsage
}

// lead returns the current term, ready to serve, or an Unavailable error.
//
// It reads raft's term before and after raft's state. Raft leaves the leader state before it raises
// the term, so an unchanged term proves that this node led in exactly that term at that moment, and
// that the term's start time is not before the election.
func (s *Server) lead() (*term, error) {
	r := s.raft.Load()
	if r == nil || s.ctx.Err() != nil {
		return nil, s.notLeader()
	}
	number := r.CurrentTerm()
	if r.State() != raft.Leader || r.CurrentTerm() != number || s.trans.resignedIn(number) {
		return nil, s.notLeader()
	}
	if s.fsm.diverged.Load() {
		return nil, errDiverged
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

// newTerm creates the in-memory state of a term that is ready. Hosts' silence is counted from now,
// because no heartbeat was served during the barrier, which takes seconds on slow disks.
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

// makeReady runs a term's single barrier, after which everything that earlier leaders committed is
// applied here.
func (s *Server) makeReady(r *raft.Raft, t *term) error {
	t.ready.Lock()
	defer t.ready.Unlock()
	if t.passed {
		return nil
	}
	defer s.flight.begin()()
	if err := s.await(r.Barrier(s.enqueueWait())); err != nil {
		return status.Errorf(status.Unavailable, "the new metadata leader is not ready: %w", err)
	}
	if err := s.setTimeOfDay(); err != nil {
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

// leads reports whether this node believes that it is the leader.
func (s *Server) leads() bool {
	r := s.raft.Load()
	return r != nil && r.State() == raft.Leader
}

// watchLeadership begins a term as soon as raft reports the election rather than at the first
// request, because the wait for older leases starts then.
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
			if _, err := s.serving(); err != nil {
				s.log.Info("elected as metadata leader, but not ready", "err", err)
			}
		}
	}
}

// await returns f's error, or ErrRaftShutdown if the node stops first. At shutdown raft drops
// committed entries that wait for the state machine, and never completes their futures.
func (s *Server) await(f raft.Future) error {
	got := make(chan error, 1)
	go func() { got <- f.Error() }()
	select {
	case err := <-got:
		return err
	case <-s.done:
		return raft.ErrRaftShutdown
	}
}

const enqueueTimeout = time.Second // for handing a command to raft

// commit replicates a command through raft and returns the state machine's result.
func (s *Server) commit(b []byte) (*pb.Result, error) {
	defer s.flight.begin()()
	f := s.raft.Load().Apply(b, s.enqueueWait())
	if err := s.await(f); err != nil {
		switch {
		case errors.Is(err, raft.ErrNotLeader):
			return nil, s.notLeader()
		case errors.Is(err, raft.ErrEnqueueTimeout), errors.Is(err, raft.ErrLeadershipTransferInProgress):
			return nil, status.Errorf(status.Unavailable, "the metadata leader is overloaded (%w): retry", err)
		}
		return nil, status.Errorf(status.Unknown, "the outcome of the command is unknown (%w): retry with the same sequence number", err)
	}
	if res, ok := f.Response().(*pb.Result); ok {
		return res, nil
	}
	return nil, status.Errorf(status.Unknown, "the outcome of the command is unknown (this node has stopped): retry with the same sequence number")
}

// answerTime is the part of a caller's deadline that is reserved for sending an error.
const answerTime = 50 * time.Millisecond

// waitUntil waits until CLOCK_BOOTTIME reaches end. It fails if the caller's deadline is near or
// this node is shutting down.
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
			return fmt.Errorf("%v remaining", (end - linux.SinceBoot()).Round(time.Millisecond))
		case <-s.ctx.Done():
			return status.Errorf(status.Shutdown, "this node is shutting down")
		}
	}
}
