package server

import (
	"context"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file lets a node detect that it was removed while it was down. Such a node still has the old
// members in its log, and would only report that there is no leader. It learns of its removal when
// the members refuse its key or list a membership without it.

// removalEvery is how often a node without a leader checks whether it is still a member.
const removalEvery = time.Second

// watchRemoval keeps s.removed up to date.
func (s *Server) watchRemoval() {
	for linux.Sleep(s.ctx, removalEvery) == nil {
		if s.leaderAPI() != "" {
			s.removed.Store(false)
		} else if s.wasRemoved() && !s.removed.Swap(true) {
			s.log.Error("this metadata node is no longer a member", "err", s.errRemoved())
		}
	}
}

func (s *Server) wasRemoved() bool {
	ctx, cancel := context.WithTimeout(s.ctx, missingTimeout)
	defer cancel()
	r := s.raft.Load()
	if r == nil || r.LastIndex() == 0 { // it has no log to compare
		return s.cfg.Keys.ShutOut()
	}
	others := slices.DeleteFunc(s.members(), func(p Peer) bool { return p.ID == s.id })
	dropped := slices.ContainsFunc(s.askAll(ctx, others), func(n *pb.NodeReply) bool {
		return n.GetLeaderAddr() != "" && n.LastIndex >= r.LastIndex() && len(n.Members) > 0 &&
			!slices.ContainsFunc(n.Members, func(m *pb.NodeReply) bool { return m.Id == s.id })
	})
	return dropped || s.cfg.Keys.ShutOut()
}

// errRemoved has the kind Unavailable, so that a client tries the next node.
func (s *Server) errRemoved() error {
	return status.Errorf(status.Unavailable, "metadata node %[1]s was removed from the cluster, or its key was revoked: if the file system with its "+
		"directories is not mounted, mount it and restart the node. Otherwise stop it (`systemctl "+
		"disable --now cairn-meta`), and use the remaining nodes. To add it again, run `cairn meta join` "+
		"with a token from `cairn meta token --for %[1]s`", nameOf(s.id))
}
