// This file changes the set of voters without losing the quorum. Raft uses a new configuration
// before it is committed, so a change that leaves no majority cannot be taken back.

package server

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/status"
)

// changeVoters makes one change at a time, for the node with an id. check runs before the wait for
// the fencing agents, to refuse early, and again after it, because a node may have failed since.
func (s *Server) changeVoters(ctx context.Context, id string, check func() error, change func(*raft.Raft) raft.Future) error {
	select {
	case s.changing <- struct{}{}:
		defer func() { <-s.changing }()
	case <-ctx.Done():
		return status.Errorf(status.Unavailable, "another change of the metadata nodes is in progress: retry")
	}
	t, err := s.lead()
	if err != nil {
		return err
	}
	if err := check(); err != nil {
		return err
	}
	if err := s.settleVoters(ctx, t); err != nil {
		return err
	}
	if err := check(); err != nil {
		return err
	}
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	s.removing.Lock()
	defer s.removing.Unlock()
	err = s.await(change(s.raft.Load()))
	s.votersChanged.Store(int64(linux.SinceBoot()))
	if err != nil {
		return s.changeFailed(id, err)
	}
	return nil
}

// promote makes a learner a voter.
func (s *Server) promote(ctx context.Context, p Peer) error {
	check := func() error {
		if role(s.servers(), p.ID) == "none" {
			return status.Errorf(status.Conflict, "metadata node %s was removed while it was being added", p.Name())
		}
		if rep := s.askAll(ctx, []Peer{p})[0]; rep == nil || !runsRaft(rep) {
			return status.Errorf(status.Unavailable, "metadata node %s has stopped responding, and stays a learner: start it and retry", p.Name())
		}
		return nil
	}
	return s.changeVoters(ctx, p.ID, check, func(r *raft.Raft) raft.Future {
		return r.AddVoter(raft.ServerID(p.ID), uniqueAddr(s.servers(), p), 0, changeTimeout)
	})
}

// dropMember removes a member, and leaves its key valid.
func (s *Server) dropMember(ctx context.Context, goes raft.Server) error {
	check := func() error {
		left := slices.DeleteFunc(voters(s.servers()), func(sv raft.Server) bool { return sv.ID == goes.ID })
		return s.canLose(ctx, s.peersOf(left))
	}
	err := s.changeVoters(ctx, string(goes.ID), check, func(r *raft.Raft) raft.Future { return r.RemoveServer(goes.ID, 0, changeTimeout) })
	if err == nil {
		s.log.Info("metadata node removed", "node", goes.ID)
	}
	return err
}

// settleVoters waits until every fencing agent with a lease knows the current voters. After the
// next single-node change, every old majority then still overlaps every new one (package
// meta/fence). A new leader also waits, because it does not know whether its predecessor has just
// changed the voters.
func (s *Server) settleVoters(ctx context.Context, t *term) error {
	guarded := false
	if err := s.fsm.read(func(kv state.KV) { guarded = slices.ContainsFunc(state.Hosts(kv), state.Guarded) }); err != nil || !guarded {
		return err
	}
	last := max(t.Since(), time.Duration(s.votersChanged.Load()))
	if err := s.waitUntil(ctx, last+fence.Over+fence.Every); err != nil {
		return status.Errorf(status.Unavailable, "the metadata nodes have just changed, and the hosts' fencing agents must learn of it first (%w): retry", err)
	}
	return nil
}

// canLose verifies that a majority of the remaining nodes responds and runs raft. Responding is not
// enough, because a node that has lost its data responds too.
func (s *Server) canLose(ctx context.Context, left []Peer) error {
	if len(left) == 0 {
		return status.Errorf(status.Invalid, "the last metadata node cannot be removed: it holds the only copy of the metadata")
	}
	up, silent := 0, []string{}
	for i, r := range s.askAll(ctx, left) {
		if left[i].ID == s.id || r != nil && runsRaft(r) {
			up++
		} else {
			silent = append(silent, nameOf(left[i].ID))
		}
	}
	if need := len(left)/2 + 1; up < need {
		return status.Errorf(status.Conflict, "of the %d metadata nodes that would remain, only %d respond and a quorum needs %d (no response from "+
			"%s): nothing was changed; add a node first", len(left), up, need, strings.Join(silent, ", "))
	}
	return nil
}
