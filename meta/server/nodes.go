package server

import (
	"crypto/rand"
	"encoding/hex"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// Who is in the cluster is raft's configuration, changed one node at a time.
//
// The nodes a cluster began with have the ids of the configuration files. A
// node that is added later has an id for this life of its directory, NAME~RANDOM:
// one that was removed and comes back with an empty directory is somebody else
// to raft, and nothing it may have promised before counts. An address in the
// configuration is "raft,api"; addresses.go says which address is used.
//
//	added:    waits (role none) → learner, until it has caught up → voter
//	replaced: the new one is a learner → the dead one goes → the new one is a voter;
//	          whoever asks again goes on where it stopped
//	removed:  at once; raft's transfer of leadership is unsafe (its issue 696), so a
//	          leader that removes itself stops and the others elect one

// nameOf is what people call a node.
func nameOf(id string) string {
	name, _, _ := strings.Cut(id, "~")
	return name
}

// Name is the node's id without the suffix of an added node.
func (p Peer) Name() string { return nameOf(p.ID) }

// newJoinID makes the id of a new directory of a node that is to be added.
func newJoinID(name string) string {
	var b [4]byte
	_, _ = rand.Read(b[:]) // never fails
	return name + "~" + hex.EncodeToString(b[:])
}

// joinAddr is both of a node's addresses as raft's configuration keeps them.
// Each may be a list, with as many entries as the other.
func joinAddr(p Peer) raft.ServerAddress { return raft.ServerAddress(p.RaftAddr + "," + p.APIAddr) }

// cutAddr undoes joinAddr.
func cutAddr(a raft.ServerAddress) (raftAddr, apiAddr string) {
	list := strings.Split(string(a), ",")
	half := (len(list) + 1) / 2
	return strings.Join(list[:half], ","), strings.Join(list[half:], ",")
}

// peerOf resolves a server of raft's configuration.
func (s *Server) peerOf(sv raft.Server) Peer {
	r, a := cutAddr(sv.Address)
	return s.locate(Peer{ID: string(sv.ID), RaftAddr: r, APIAddr: a})
}

// servers is raft's latest configuration; before raft runs, or before a leader
// has written to a node that waits, the known members.
func (s *Server) servers() []raft.Server {
	if r := s.raft.Load(); r != nil {
		if f := r.GetConfiguration(); f.Error() == nil && len(f.Configuration().Servers) > 0 {
			return f.Configuration().Servers
		}
	}
	return s.configuration().Servers
}

// members are all nodes, this one too.
func (s *Server) members() []Peer { return s.peersOf(s.servers()) }

func (s *Server) peersOf(servers []raft.Server) []Peer {
	out := make([]Peer, len(servers))
	for i, sv := range servers {
		out[i] = s.peerOf(sv)
	}
	return out
}

func (s *Server) member(id raft.ServerID) (Peer, bool) {
	for _, sv := range s.servers() {
		if sv.ID == id {
			return s.peerOf(sv), true
		}
	}
	return Peer{}, false
}

// role is what a configuration has a node be.
func role(servers []raft.Server, id string) string {
	for _, sv := range servers {
		if string(sv.ID) == id {
			if sv.Suffrage == raft.Voter {
				return "voter"
			}
			return "learner"
		}
	}
	return "none"
}

func voters(servers []raft.Server) []raft.Server {
	return slices.DeleteFunc(slices.Clone(servers), func(sv raft.Server) bool { return sv.Suffrage != raft.Voter })
}
