package server

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file lets a node's addresses change while the other nodes run:
//
//	1. Every node announces its addresses when it surveys the members.
//	2. When a member does not respond at its address, a node tries the other addresses that
//	   it knows, and uses the one at which that member responds. An announcement alone
//	   changes nothing, so a cloned node cannot take the place of a running one.
//	3. The leader writes the addresses in use into raft's configuration.
//
// The configured peers take precedence over raft's configuration, so that all nodes can move at
// once.

// addressBook holds the members' addresses that this process has learned. Its maps are keyed by
// node id, and hold only nodes that have been members since the process started.
type addressBook struct {
	changed chan struct{} // signals that a node announced a new address; capacity 1

	mu        sync.Mutex // guards the maps
	moved     map[string]Peer
	announced map[string]string // API address
	raftAddr  map[string]string // as last reported by the node itself
}

func newAddressBook() *addressBook {
	return &addressBook{changed: make(chan struct{}, 1), moved: map[string]Peer{}, announced: map[string]string{}, raftAddr: map[string]string{}}
}

// locate returns a node with the addresses at which to reach it.
func (s *Server) locate(p Peer) Peer {
	s.book.mu.Lock()
	defer s.book.mu.Unlock()
	return cmp.Or(s.book.moved[p.ID], s.addrs[raft.ServerID(p.ID)], p)
}

// move makes this node use new addresses for another node.
func (s *Server) move(to Peer) {
	s.book.mu.Lock()
	defer s.book.mu.Unlock()
	s.book.moved[to.ID] = to
	s.log.Info("a metadata node has a new address", "peer", nameOf(to.ID), "api", to.APIAddr, "raft", to.RaftAddr)
}

// recordAnnouncement records the address that a member announces.
func (s *Server) recordAnnouncement(from *pb.NodeReply) {
	i := slices.IndexFunc(s.others(), func(p Peer) bool { return p.ID == from.Id && p.APIAddr != from.Addr })
	s.book.mu.Lock()
	defer s.book.mu.Unlock()
	if i < 0 || s.book.announced[from.Id] == from.Addr {
		return
	}
	s.book.announced[from.Id] = from.Addr
	s.book.surveyNow()
}

func (b *addressBook) surveyNow() {
	select {
	case b.changed <- struct{}{}:
	default:
	}
}

// watchMembers surveys the members: frequently while one is missing, and rarely otherwise.
func (s *Server) watchMembers() {
	for {
		pause := s.cfg.Timeout
		if s.survey() && s.leaderAPI() != "" {
			pause = auditEvery
		}
		select {
		case <-s.ctx.Done():
			return
		case <-s.book.changed:
		case <-time.After(pause):
		}
	}
}

// survey queries all members, follows those that have moved, and stops this node if a restore has
// superseded it. It reports whether all members responded.
func (s *Server) survey() (complete bool) {
	peers := s.others()
	replies := s.askEach(s.ctx, apiAddrs(peers))
	s.notePeerDisks(replies)
	complete = true
	for i, p := range peers {
		r := replies[i]
		if r != nil && s.supersedes(r) {
			s.retire(r)
			return false
		}
		if r.GetId() != p.ID {
			if r = s.search(p, replies); r == nil {
				complete = false
				continue
			}
		}
		s.followRaftAddr(r)
		s.tryRecordAddress(Peer{ID: r.Id, RaftAddr: r.RaftAddr, APIAddr: r.Addr})
	}
	s.tryRecordAddress(s.addrs[raft.ServerID(s.id)])
	return complete
}

// search looks for an unresponsive member at every other address that this node knows. It does not
// follow a member into a restored copy of the cluster, because the next survey would then stop this
// node.
func (s *Server) search(p Peer, replies []*pb.NodeReply) *pb.NodeReply {
	s.book.mu.Lock()
	addrs := []string{s.book.announced[p.ID], s.addrs[raft.ServerID(nameOf(p.ID))].APIAddr}
	s.book.mu.Unlock()
	for _, sv := range s.servers() { // it may have swapped addresses with another member, or with this one
		_, api := cutAddr(sv.Address)
		addrs = append(addrs, api)
	}
	for _, r := range replies {
		for _, m := range r.GetMembers() {
			if m.Id == p.ID {
				addrs = append(addrs, m.Addr)
			}
		}
	}
	addrs = append(addrs, s.cfg.Search...)
	slices.Sort(addrs)
	addrs = slices.DeleteFunc(slices.Compact(addrs), func(a string) bool { return a == "" || a == p.APIAddr })
	for i, r := range s.askEach(s.ctx, addrs) {
		if r.GetId() == p.ID && r.Cluster == s.cfg.Cluster && r.RaftAddr != "" && !s.laterRestore(r) {
			s.move(Peer{ID: p.ID, RaftAddr: r.RaftAddr, APIAddr: addrs[i]})
			return r
		}
	}
	return nil
}

// followRaftAddr follows a node that has changed only its raft address. It reacts only to a change
// in what the node reports, because the configured address may differ on purpose, for example with
// a proxy.
func (s *Server) followRaftAddr(r *pb.NodeReply) {
	s.book.mu.Lock()
	before := s.book.raftAddr[r.Id]
	s.book.raftAddr[r.Id] = r.RaftAddr
	s.book.mu.Unlock()
	if p, ok := s.member(raft.ServerID(r.Id)); ok && before != "" && r.RaftAddr != "" && before != r.RaftAddr && p.RaftAddr != r.RaftAddr {
		p.RaftAddr = r.RaftAddr
		s.move(p)
	}
}

func (s *Server) tryRecordAddress(p Peer) {
	if err := s.recordAddress(p); err != nil && s.ctx.Err() == nil {
		s.log.Warn("cannot record the new address of a metadata node yet", "peer", nameOf(p.ID), "err", err)
	}
}

// recordAddress, on the leader, writes a member's addresses into raft's configuration if they are
// the ones in use. Added nodes, backups and restarted nodes read them from there.
func (s *Server) recordAddress(p Peer) error {
	s.removing.Lock()
	defer s.removing.Unlock()
	addr := uniqueAddr(s.servers(), p)
	stale := func(sv raft.Server) bool { return s.peerOf(sv) == p && sv.Address != addr }
	if !s.leads() || !slices.ContainsFunc(s.servers(), stale) {
		return nil
	}
	// For an existing member this changes only the address.
	return s.await(s.raft.Load().AddNonvoter(raft.ServerID(p.ID), addr, 0, changeTimeout))
}

// readdress handles `cairn meta add` for a node that is already a member and now responds as p.
func (s *Server) readdress(ctx context.Context, p Peer, rep *pb.NodeReply) error {
	now, _ := s.member(raft.ServerID(p.ID))
	switch there := s.askAll(ctx, []Peer{now})[0]; {
	case there != nil && there.Addr != rep.Addr:
		return status.Errorf(status.Conflict, "metadata node %s responds at both %s and %s: stop the duplicate; nothing was changed", nameOf(p.ID), now.APIAddr, p.APIAddr)
	case p.ID == s.id:
		p = now
	case there == nil:
		s.move(p)
	case now.RaftAddr != p.RaftAddr:
		p.APIAddr = now.APIAddr
		s.move(p)
	default:
		p = now // the request may spell the address differently
	}
	if err := s.recordAddress(p); err != nil {
		return s.changeFailed(p.ID, err)
	}
	return nil
}
