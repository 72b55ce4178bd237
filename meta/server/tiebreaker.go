// This file implements the tiebreaker: the third metadata node of a cluster with two hosts.
//
// It votes and campaigns like any node, because it may be the only one left with a complete log. But
// its machine may be small or distant, so it hands the leadership on. The exception is a broken link
// between the other two. Only the leader serves hosts, so the node that both still reach must lead.
//
// All of this only causes ordinary elections, so a wrong decision cannot affect safety.

package server

import (
	"context"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Numbers of surveys, between which the tiebreaker waits for half an election timeout.
const (
	splitSurveys = 2  // must show a broken link before the tiebreaker takes over
	holdSurveys  = 10 // follow a broken link or a handover before the next handover, to limit elections
)

// tiebreak decides which node should lead.
type tiebreak struct {
	split int // consecutive surveys that have shown a broken link
	hold  int // surveys until the next handover
}

// next returns the node to elect, or nil. others are the replies of the other voters, and complete
// says that none is missing.
func (t *tiebreak) next(self *pb.NodeReply, others []*pb.NodeReply, complete bool) *pb.NodeReply {
	t.hold = max(0, t.hold-1)
	if complete && !slices.ContainsFunc(others, (*pb.NodeReply).GetReachesVoters) {
		if t.split++; t.split < splitSurveys {
			return nil
		}
		if t.hold = holdSurveys; self.Leader {
			return nil
		}
		return self
	}
	if t.split = 0; !self.Leader {
		return nil
	}
	for _, n := range others {
		if reserveKept(n.FreeBytes) < reserveKept(self.FreeBytes) { // it would resign again, or refuse commands
			continue
		}
		slow := int64(n.WriteMs) >= state.SlowWrite.Milliseconds() // it would resign again
		needed := !complete && n.ReachesVoters                     // the missing node's host can reach only n
		if n.State == "follower" && !n.Tiebreaker && (n.ReachesVoters || !complete) && (needed || !slow && t.hold == 0) {
			t.hold = holdSurveys
			return n
		}
	}
	return nil
}

// breakTies moves the leadership as tiebreak decides, until the node stops.
func (s *Server) breakTies() {
	var t tiebreak
	for linux.Sleep(s.ctx, s.cfg.Timeout/2) == nil {
		peers := s.otherVoters()
		others := s.surveyVoters(peers)
		self := s.node()
		to := t.next(self, others, len(others) == len(peers))
		if to == nil || self.Role != "voter" {
			continue
		}
		s.log.Info("the tiebreaker moves the metadata leadership", "to", to.Id, "broken_link", to == self)
		// Waiting for a silent node would outdate the log positions that electAmong compares.
		peers = slices.DeleteFunc(peers, func(p Peer) bool {
			return !slices.ContainsFunc(others, func(n *pb.NodeReply) bool { return n.Id == p.ID })
		})
		ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Timeout) // the survey does not stay true for long
		err := s.electAmong(ctx, to.Id, func(ctx context.Context) []*pb.NodeReply {
			return append(replied(s.askAll(ctx, peers)), s.node())
		})
		if cancel(); err != nil {
			s.log.Info("the metadata leadership has not moved", "err", err)
		}
	}
}

func (s *Server) otherVoters() []Peer {
	return slices.DeleteFunc(s.peersOf(voters(s.servers())), func(p Peer) bool { return p.ID == s.id })
}

// replied removes the missing replies.
func replied(replies []*pb.NodeReply) []*pb.NodeReply {
	return slices.DeleteFunc(replies, func(n *pb.NodeReply) bool { return n == nil })
}

// surveyVoters asks peers whether they reach all voters, and returns the replies that arrive in time.
func (s *Server) surveyVoters(peers []Peer) []*pb.NodeReply {
	ctx, cancel := context.WithTimeout(s.ctx, s.cfg.Timeout)
	defer cancel()
	replies := make([]*pb.NodeReply, len(peers))
	var wg sync.WaitGroup
	for i, p := range peers {
		wg.Go(func() {
			c, err := s.dial(p.APIAddr)
			if err != nil {
				return
			}
			if rep, err := pb.NewMetaClient(c).Node(ctx, &pb.NodeRequest{Reach: true}); err == nil && rep.Id == p.ID {
				replies[i] = rep
			}
		})
	}
	wg.Wait()
	return replied(replies)
}

// nodeWithReach answers surveyVoters, within half of its timeout.
func (s *Server) nodeWithReach(ctx context.Context) *pb.NodeReply {
	ctx, cancel := context.WithTimeout(ctx, s.cfg.Timeout/2)
	defer cancel()
	reaches := !slices.Contains(s.askAll(ctx, s.otherVoters()), nil)
	rep := s.node()
	rep.ReachesVoters = reaches
	return rep
}

// recordTiebreaker records a tiebreaker that was added to a running cluster. That of a new cluster
// is recorded together with the state version, before the first volume.
func (s *Server) recordTiebreaker() error {
	if !s.sawTiebreaker.Load() {
		return nil
	}
	due := false
	err := s.fsm.read(func(kv state.KV) { due = !state.HasTiebreaker(kv) })
	if err != nil || !due {
		return err
	}
	return s.propose(&pb.Housekeeping{Audit: true, Tiebreaker: true})
}
