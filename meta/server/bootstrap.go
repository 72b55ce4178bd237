package server

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
)

// This file decides how a node with a new directory enters the cluster.
//
// A node that has lost its data must not vote. It has forgotten which entries it acknowledged and
// how it voted, so by electing a lagging node it could undo committed entries. A node with a new
// directory therefore first asks all its peers for their last index:
//
//   - If no peer has an entry beyond the bootstrap, the cluster is new and the node bootstraps like
//     the others. A cluster's first start thus needs every node.
//   - Otherwise the node has lost its data or started late. It participates, but neither grants nor
//     requests votes until it has everything that any peer had when asked, which covers every entry
//     that it may have acknowledged.
//
// In both cases it never votes in a term that a peer has already seen, because it may have voted in
// that term before. It waits for a peer that does not respond: that peer and the lost data together
// may have formed a majority, and only an operator may decide to continue without it.
//
// An entry is beyond the bootstrap from index 2 on. Every leader stores one as its first action.

const (
	askEvery   = 100 * time.Millisecond
	askTimeout = time.Second
)

// voter holds the conditions under which a node that has lost its data may vote again.
type voter struct {
	need    uint64 // applied index from which on it may vote
	above   uint64 // it votes only in higher terms
	header  raft.RPCHeader
	applied func() uint64
	logged  func() uint64 // the last index

	refusals atomic.Int64 // vote requests refused
}

// may reports whether this node may take part in an election in the given term. If not, it also
// returns the term to reply with.
func (v *voter) may(term uint64) (uint64, bool) {
	if term <= v.above {
		return v.above, false
	}
	return term, v.applied() >= v.need
}

// logBehind reports whether the node's log is too short to say who the members are. Unlike the applied index, its
// length survives a restart, after which a node that has become the only voter has no leader to wait for. v may be nil.
func (v *voter) logBehind() bool { return v != nil && v.logged() < v.need }

// guardedVote is a stable store that refuses the votes which the node may not cast. The transport cannot stop a
// node's vote for itself, which is a majority if its log has only reached a time when it was the only voter.
type guardedVote struct {
	raft.StableStore
	vote *voter
}

// SetUint64 implements raft.StableStore.
func (g guardedVote) SetUint64(key []byte, term uint64) error {
	if string(key) == "LastVoteTerm" && g.vote.logBehind() {
		return errors.New("this node votes once it has caught up")
	}
	return g.StableStore.SetUint64(key, term)
}

// campaignsInVain reports whether the node would win every pre-vote, and be stopped by guardedVote. Each attempt
// raises its term, and a term that keeps rising deposes every leader.
func (s *Server) campaignsInVain() bool {
	v := voters(s.servers())
	return s.trans.vote.logBehind() && len(v) == 1 && string(v[0].ID) == s.id
}

// alone reports whether this is its cluster's only node. One that is being added knows of no members at all.
func (s *Server) alone() bool { return len(s.knownMembers()) > 0 && len(s.others()) == 0 }

// others returns the other members, as last known or else as configured.
func (s *Server) others() (out []Peer) {
	for _, p := range s.knownMembers() {
		if p.ID != s.id && p.ID != s.cfg.ID {
			out = append(out, s.locate(p))
		}
	}
	return out
}

// phaseNew and phaseStarting are the states that a node reports before raft runs: before and after
// it has decided whether the cluster is new.
const (
	phaseNew      = "new"
	phaseStarting = "starting"
)

func (s *Server) setPhase(phase string) { s.phase.Store(&phase) }

// enter brings a node with a new directory into the cluster. It returns when the node runs or the
// server is closed.
//
// In a new cluster no node starts raft before all have decided. Otherwise two nodes could elect a
// leader, and the third would mistake its new directory for lost data.
func (s *Server) enter() {
	err := s.decide()
	if err == nil && s.dir.record().NeedIndex == 0 {
		_, err = s.waitForPeers("that it is ready to start", func(r *pb.NodeReply) bool { return r.State != phaseNew })
	}
	if err == nil && s.ctx.Err() == nil {
		err = s.start()
	}
	if err != nil {
		s.fail(fmt.Errorf("joining the metadata cluster: %w", err))
	}
}

// waitForPeers polls until every peer's reply satisfies do, or the server is closed.
func (s *Server) waitForPeers(what string, do func(r *pb.NodeReply) bool) (replies []*pb.NodeReply, err error) {
	for told := time.Duration(0); s.ctx.Err() == nil; told += askEvery {
		missing := ""
		peers := s.others()
		replies = s.askAll(s.ctx, peers)
		if changed, err := s.learnMembers(replies); err != nil {
			return nil, err
		} else if changed {
			missing = "the current members"
		}
		for i, r := range replies {
			if r == nil || !do(r) {
				missing = peers[i].ID + " at " + peers[i].APIAddr
			}
		}
		if missing == "" {
			break
		}
		if told > 0 && told%(10*time.Second) == 0 {
			s.log.Warn("this metadata node's directory is new: before it can start, every peer must report "+what, "missing", missing)
		}
		select {
		case <-s.ctx.Done():
		case <-time.After(askEvery):
		}
	}
	return replies, nil
}

// decide determines whether the cluster is new or this node has lost its data, and records the
// result. Crash safety: if the record was not written, the next start asks again.
func (s *Server) decide() error {
	replies, err := s.waitForPeers("its log position", func(r *pb.NodeReply) bool { return !pending(r.Lineage) })
	if err != nil || s.ctx.Err() != nil {
		return err
	}
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	index, rec := uint64(0), &s.dir.rec
	var lineage *pb.Lineage
	for _, r := range newestLineage(replies) {
		lineage = r.Lineage
		index, rec.AboveTerm = max(index, r.LastIndex), max(rec.AboveTerm, r.Term)
	}
	if index > 1 {
		if err := s.adoptLineage(lineage); err != nil {
			return err
		}
		rec.NeedIndex, rec.Members = index, s.knownMembers()
		s.log.Warn("this metadata node's directory is new but the cluster is not: it votes once it has caught up", "index", index, "term", rec.AboveTerm)
	} else if rec.Lost {
		return s.errAllWiped()
	} else if err := s.checkNewCluster(); err != nil {
		return err
	} else if err := s.cfg.mayBootstrap(); err != nil {
		return err
	} else if has, err := raft.HasExistingState(s.logs, s.vote, s.snaps); err != nil {
		return err
	} else if !has {
		if err := raft.BootstrapCluster(s.raftConfig(false), s.logs, s.vote, s.snaps, nil, s.configuration()); err != nil {
			return err
		}
	}
	rec.Joined = true
	if err := s.dir.save(); err != nil {
		return err
	}
	s.setPhase(phaseStarting)
	return nil
}
