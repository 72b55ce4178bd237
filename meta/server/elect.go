// This file moves the leadership to a chosen node, without the pause of an election timeout.
//
// It sends raft's TimeoutNow message itself, which makes the receiver call an election. That avoids
// the leader's part of raft's transfer, which can deadlock (raft_members.go).

package server

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	electWait = 10 * time.Second
	electPoll = 100 * time.Millisecond
)

// Elect implements pb.MetaServer.
func (s *Server) Elect(ctx context.Context, req *pb.ElectRequest) (*pb.NodesReply, error) {
	return s.changed(ctx, s.elect(ctx, req.Name))
}

// elect returns when the named voter leads.
func (s *Server) elect(ctx context.Context, name string) error {
	return s.electAmong(ctx, name, s.nodes)
}

// electAmong is elect for a caller that decides which nodes are asked for their status.
func (s *Server) electAmong(ctx context.Context, name string, ask func(context.Context) []*pb.NodeReply) error {
	if s.raft.Load() == nil {
		return s.notLeader()
	}
	ctx, cancel := context.WithTimeout(ctx, electWait)
	defer cancel()
	for {
		nodes := slices.DeleteFunc(ask(ctx), func(n *pb.NodeReply) bool { return n.Role != "voter" })
		i := slices.IndexFunc(nodes, func(n *pb.NodeReply) bool { return n.Name == name || n.Id == name })
		switch {
		case i < 0:
			return status.Errorf(status.NotFound, "there is no voting metadata node %q: `cairn meta ls` lists them", name)
		case nodes[i].Leader:
			return nil
		case ctx.Err() == nil && (nodes[i].State == "unreachable" || !runsRaft(nodes[i])):
			return status.Errorf(status.Conflict, "metadata node %s cannot lead: it is %s", name, nodes[i].State)
		}
		if n := nextCandidate(nodes, nodes[i]); n != nil {
			req := &raft.TimeoutNowRequest{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(s.id)}
			if err := s.trans.TimeoutNow(raft.ServerID(n.Id), raft.ServerAddress(n.RaftAddr), req, &raft.TimeoutNowResponse{}); err != nil {
				s.log.Info("cannot ask for an election", "node", n.Id, "err", err) // a pooled connection may be stale
			}
		}
		if linux.Sleep(ctx, electPoll) != nil {
			return status.Errorf(status.Timeout, "metadata node %s was not elected in time: check in `cairn meta ls` that it has caught up", name)
		}
	}
}

// nextCandidate returns the voter that should call an election now, or nil. The wanted one can win
// only with a complete log. If it has deposed the leader and missed a last entry, another node must
// lead until it has caught up.
func nextCandidate(voters []*pb.NodeReply, wanted *pb.NodeReply) *pb.NodeReply {
	best, led := wanted, false
	for _, n := range voters {
		if led = led || n.Leader; runsRaft(n) && n.LastIndex > best.LastIndex {
			best = n
		}
	}
	if led && best != wanted || best.State != "follower" {
		return nil
	}
	return best
}
