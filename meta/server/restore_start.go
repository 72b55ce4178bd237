// This file handles the first start of a node that was restored from a backup.

package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// phaseRestored is the state of a restored node before its first start of raft.
const phaseRestored = "restored"

// enterRestored starts raft once this node knows which cluster it belongs to (lineage.go). Crash
// safety: until the lineage has founders, the next start asks again.
func (s *Server) enterRestored() {
	for told := ""; ; {
		why, err := s.joinRestored()
		if err == nil && why == "" {
			s.waitsFor.Store(nil)
			s.setPhase(phaseStarting)
			err = s.start()
		}
		if err != nil {
			s.fail(fmt.Errorf("starting the restored metadata node: %w", err))
		}
		if err != nil || why == "" || linux.Sleep(s.ctx, askEvery) != nil {
			return
		}
		if s.waitsFor.Store(&why); why != told {
			s.log.Warn("this restored metadata node cannot start yet", "why", why)
		}
		told = why
	}
}

// joinRestored queries the other nodes once. It records the lineage, or returns the reason why it
// cannot yet.
func (s *Server) joinRestored() (why string, err error) {
	own, peers := s.lineage.Load(), s.others()
	addrs := apiAddrs(peers)
	replies := s.askEach(s.ctx, append(addrs, own.Former...))
	founders, missing := []uint64{own.Directory}, []string{}
	for i, p := range peers {
		r := replies[i]
		switch l := r.GetLineage(); {
		case r.GetId() != p.ID:
			missing = append(missing, fmt.Sprintf("%s does not respond at %s", nameOf(p.ID), p.APIAddr))
		case slices.Contains(l.GetFounders(), own.Directory):
			return "", s.adoptLineage(l)
		case l.GetRestore() != own.Restore:
			missing = append(missing, nameOf(p.ID)+" was not restored from the same backup with the same members")
		case pending(l):
			founders = append(founders, l.Directory)
		case r.Leader:
			return "", s.joinLate(r)
		default:
			missing = append(missing, nameOf(p.ID)+" has started earlier and is not the leader")
		}
	}
	for _, r := range replies {
		if r.GetLeaderAddr() != "" && r.Cluster == s.cfg.Cluster {
			return fmt.Sprintf("the cluster is still running, with a leader at %s: to join it, move %s away and start this node with an empty directory; to replace it, stop its nodes", r.LeaderAddr, s.dir.path), nil
		}
	}
	if need := (len(peers)+1)/2 + 1; len(founders) < need {
		return fmt.Sprintf("%d of the %d metadata nodes must be restored from the same backup and started: %s", need, len(peers)+1, strings.Join(missing, "; ")), nil
	}
	return "", s.adoptLineage(&pb.Lineage{Restore: own.Restore, Founders: founders, StartedUnixNs: own.startTime(s.cfg.clock())})
}

// joinLate joins a cluster that has already started from the same backup. An earlier directory of
// this node may have voted in it, so the node catches up before it votes (bootstrap.go).
func (s *Server) joinLate(leader *pb.NodeReply) error {
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	s.dir.rec.NeedIndex, s.dir.rec.AboveTerm = leader.LastIndex, leader.Term
	if err := s.dir.save(); err != nil {
		return err
	}
	return s.adoptLineage(leader.Lineage)
}
