// This file adds, replaces and removes metadata nodes.

package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	changeTimeout = 5 * time.Second // for one change of raft's configuration
	learnPoll     = 50 * time.Millisecond
)

// AddNode implements pb.MetaServer.
func (s *Server) AddNode(ctx context.Context, req *pb.AddNodeRequest) (*pb.NodesReply, error) {
	return s.changed(ctx, s.addNode(ctx, req))
}

// RemoveNode implements pb.MetaServer.
func (s *Server) RemoveNode(ctx context.Context, req *pb.RemoveNodeRequest) (*pb.NodesReply, error) {
	return s.changed(ctx, s.removeNode(ctx, req))
}

func (s *Server) changed(ctx context.Context, err error) (*pb.NodesReply, error) {
	if err != nil {
		return &pb.NodesReply{Status: uint32(status.Of(err)), Detail: err.Error(), Leader: s.leaderAPI()}, nil
	}
	nodes := s.nodes(ctx)
	s.recordEverywhere(ctx, nodes)
	return &pb.NodesReply{Nodes: nodes}, nil
}

// addNode makes the node at an address a voter once it has caught up. A node that it replaces is
// removed only then.
func (s *Server) addNode(ctx context.Context, req *pb.AddNodeRequest) error {
	t, err := s.lead()
	if err != nil {
		return err
	}
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	s.dials.redial()
	rep := s.askNode(ctx, req.ApiAddr)
	if rep == nil {
		if why := s.cfg.Keys.Mismatch(req.ApiAddr); why != nil {
			return status.Errorf(status.Permission, "the metadata node at %s cannot be added: %w. Set join_token in its configuration to a token from "+
				"`cairn meta token` (with --for NAME if it reuses a name), and restart it; nothing was changed", req.ApiAddr, why)
		}
		return status.Errorf(status.NotFound, "no metadata node responds at %s: start it there first, with `join = true` and a join_token from "+
			"`cairn meta token` in its configuration; nothing was changed", req.ApiAddr)
	}
	p := Peer{ID: rep.Id, RaftAddr: rep.RaftAddr, APIAddr: req.ApiAddr}
	servers := s.servers()
	goes, err := s.replaced(ctx, servers, req.Replace, p.ID)
	if err != nil {
		return err
	}
	if rep.Role != "none" && rep.LastIndex > 0 && !related(s.lineage.Load().proto(), rep.Lineage) {
		return status.Errorf(status.Conflict, "node %s at %s does not come from the same restore of a backup as this cluster: move its directory away and start it again; nothing was changed", rep.Name, req.ApiAddr)
	}
	switch role(servers, p.ID) {
	case "voter":
		if err := s.readdress(ctx, p, rep); err != nil || goes == nil {
			return err
		}
		return s.remove(ctx, *goes)
	case "learner":
		if err := s.readdress(ctx, p, rep); err != nil {
			return err
		}
	case "none":
		used, err := s.formatInUse()
		if err != nil {
			return err
		}
		if err := s.admit(servers, goes, rep, used); err != nil {
			return err
		}
		if err := s.recordAddress(s.addrs[raft.ServerID(s.id)]); err != nil { // the new node has no other source for it
			return s.changeFailed(s.id, err)
		}
		f := s.raft.Load().AddNonvoter(raft.ServerID(p.ID), uniqueAddr(s.servers(), p), 0, changeTimeout)
		if err := s.await(f); err != nil {
			return s.changeFailed(p.ID, err)
		}
	}
	if err := s.waitCaughtUp(ctx, p); err != nil {
		return err
	}
	if goes != nil {
		if err := s.remove(ctx, *goes); err != nil {
			return err
		}
	}
	if err := s.promote(ctx, p); err != nil {
		return err
	}
	s.log.Info("metadata node added", "node", p.ID, "raft", p.RaftAddr, "api", p.APIAddr)
	return nil
}

// named finds a node by its id or name, skipping the node whose id is not.
func named(servers []raft.Server, name, not string) (found *raft.Server) {
	for _, sv := range servers {
		switch {
		case string(sv.ID) == not:
		case string(sv.ID) == name:
			return &sv
		case nameOf(string(sv.ID)) == name && found == nil:
			found = &sv
		}
	}
	return found
}

// replaced returns the node that a new one replaces, which must be dead. It returns nil if none is
// named, or if that node is already removed and the new one is a member.
func (s *Server) replaced(ctx context.Context, servers []raft.Server, name, by string) (*raft.Server, error) {
	if name == "" {
		return nil, nil
	}
	goes := named(servers, name, by)
	if goes == nil {
		if role(servers, by) != "none" {
			return nil, nil
		}
		return nil, status.Errorf(status.NotFound, "there is no metadata node %q to replace: `cairn meta ls` lists them; omit --replace to add the new node alongside them", name)
	}
	if p := s.peerOf(*goes); s.alive(ctx, p) {
		return nil, status.Errorf(status.Conflict, "metadata node %s at %s is alive, and only a dead node can be replaced: stop it permanently first, "+
			"or add the new node without --replace and then run `cairn meta remove %s`; nothing was changed", nameOf(p.ID), p.APIAddr, nameOf(p.ID))
	}
	return goes, nil
}

// checkNameFree refuses a new key for a running member. Admitting it would revoke the member's key,
// which may cost the quorum.
func (s *Server) checkNameFree(ctx context.Context, who *pb.Identity) error {
	for _, p := range s.members() {
		if who.Name != state.MetaKind+p.Name() || slices.ContainsFunc(s.cfg.Keys.Trust().GetKeys(), func(id *pb.Identity) bool { return slices.Equal(id.Key, who.Key) }) {
			continue
		}
		s.dials.redial()
		if rep := s.askAll(ctx, []Peer{p})[0]; rep != nil {
			return status.Errorf(status.Exists, "metadata node %s is alive at %s, and only a dead node can be replaced: stop it first", p.Name(), p.APIAddr)
		}
	}
	return nil
}

// alive reports whether a node responds to an API call or, in case only its API is unreachable, to
// this leader's heartbeats.
func (s *Server) alive(ctx context.Context, p Peer) bool {
	if p.ID == s.id || s.askAll(ctx, []Peer{p})[0] != nil {
		return true
	}
	before := s.heard(p.ID)
	select {
	case <-time.After(s.cfg.Timeout): // several heartbeats
	case <-ctx.Done():
	}
	return s.heard(p.ID) > before
}

func (s *Server) changeFailed(id string, err error) error {
	if errors.Is(err, raft.ErrNotLeader) {
		return s.notLeader()
	}
	return status.Errorf(status.Unknown, "the outcome of the membership change for metadata node %s is unknown (%w): retry", nameOf(id), err)
}

// admit refuses a node that cannot join this cluster. goes is the node that it replaces, if any.
func (s *Server) admit(servers []raft.Server, goes *raft.Server, rep *pb.NodeReply, used uint32) error {
	switch {
	case rep.Role != "none" || !strings.Contains(rep.Id, "~"):
		return status.Errorf(status.Conflict, "node %s at %s is not waiting to be added: start it with an empty directory and `join = true`", rep.Name, rep.Addr)
	case s.cfg.Cluster != "" && rep.Cluster != "" && rep.Cluster != s.cfg.Cluster:
		return status.Errorf(status.Conflict, "node %s at %s belongs to cluster %s and this is cluster %s: correct its configuration", rep.Name, rep.Addr, rep.Cluster, s.cfg.Cluster)
	case rep.Format < used:
		return status.Errorf(status.Unsupported, "node %s at %s supports only state version %d and this cluster uses %d: upgrade it first", rep.Name, rep.Addr, rep.Format, used)
	}
	for _, sv := range servers {
		if nameOf(string(sv.ID)) == rep.Name && (goes == nil || goes.ID != sv.ID) {
			return status.Errorf(status.Exists, "the metadata cluster already has a node %s: if that node is dead, replace it with `--replace %s`; "+
				"otherwise remove it first, or give the new node another name", rep.Name, rep.Name)
		}
		if p := s.peerOf(sv); p.RaftAddr == rep.RaftAddr && (goes == nil || goes.ID != sv.ID) {
			return status.Errorf(status.Conflict, "node %s has the address of metadata node %s: replace that node with `--replace %s`, or use another address", rep.Name, p.Name(), p.Name())
		}
	}
	return nil
}

// waitCaughtUp waits until a learner has applied everything that this node has applied now, and has
// recorded that it is a member (node_record.go).
func (s *Server) waitCaughtUp(ctx context.Context, p Peer) error {
	need, _ := s.fsm.at() // raft's applied index also counts a new leader's entries, which no state applies
	for {
		rep := s.askWith(ctx, p.APIAddr, &pb.NodeRequest{Record: true})
		switch {
		case rep.GetId() != p.ID:
		case rep.RecordProblem != "":
			return status.Errorf(status.IO, "metadata node %s cannot record that it is a member, and stays a learner (%s): correct that and retry", p.Name(), rep.RecordProblem)
		case rep.Applied >= need && rep.Role != "none":
			return nil
		}
		select {
		case <-time.After(learnPoll):
		case <-ctx.Done():
			return status.Errorf(status.Unavailable, "metadata node %s is a learner and has not caught up yet (%d of %d): retry", nameOf(p.ID), rep.GetApplied(), need)
		case <-s.ctx.Done():
			return status.Errorf(status.Unavailable, "this metadata node is shutting down: retry")
		}
	}
}

// removeNode removes a node if the remaining nodes keep a quorum.
func (s *Server) removeNode(ctx context.Context, req *pb.RemoveNodeRequest) error {
	t, err := s.lead()
	if err != nil {
		return err
	}
	if err := s.verifyTerm(t); err != nil {
		return err
	}
	s.dials.redial()
	goes := named(s.servers(), req.Name, "")
	if goes == nil && !req.KeepKey && s.hasStrayKey(nameOf(req.Name)) {
		return s.expel(nameOf(req.Name))
	}
	if goes == nil {
		return status.Errorf(status.NotFound, "there is no metadata node %q: `cairn meta ls` lists them", req.Name)
	}
	if req.KeepKey {
		return s.dropMember(ctx, *goes)
	}
	return s.remove(ctx, *goes)
}

// hasStrayKey reports whether a name has a valid key but no member: a leader has removed itself, or
// a join was abandoned.
func (s *Server) hasStrayKey(name string) bool {
	return named(s.servers(), name, "") == nil && slices.ContainsFunc(s.cfg.Keys.Trust().GetKeys(), func(id *pb.Identity) bool {
		return id.Name == state.MetaKind+name && id.RemovedUnixNs == 0
	})
}

// remove removes a member and revokes its key.
func (s *Server) remove(ctx context.Context, goes raft.Server) error {
	if err := s.dropMember(ctx, goes); err != nil {
		return err
	}
	return s.expel(nameOf(string(goes.ID)))
}
