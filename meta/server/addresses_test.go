package server

import (
	"errors"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/status"
)

// awaitRecordedAddresses waits until raft's configuration has every member as a voter at its address.
func (st *site) awaitRecordedAddresses() {
	st.t.Helper()
	until(st.t, func() string {
		for _, sv := range st.nodes[st.leader()].servers() {
			i := slices.IndexFunc(st.peers, func(p Peer) bool { return p.ID == nameOf(string(sv.ID)) })
			if sv.Address != joinAddr(st.peers[i]) || sv.Suffrage != raft.Voter {
				return "raft's configuration has " + string(sv.ID) + " at " + string(sv.Address)
			}
		}
		return ""
	})
}

// swapAddresses stops two nodes and gives each the other's addresses.
func (st *site) swapAddresses(i, j int) {
	st.stop(i)
	st.stop(j)
	a, b := &st.peers[i], &st.peers[j]
	a.RaftAddr, a.APIAddr, b.RaftAddr, b.APIAddr = b.RaftAddr, b.APIAddr, a.RaftAddr, a.APIAddr
}

func TestNodesSwapAddresses(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	st.swapAddresses(0, 1)
	st.start(0)
	st.start(1)
	st.oneCluster()
	st.replace(2, 3)
	st.nodes[st.leader()].survey()
	st.awaitRecordedAddresses()
}

// No third node can tell them where the other one is.
func TestOnlyRunningNodesSwapAddresses(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 3)
	st.stop(2)
	st.swapAddresses(0, 1)
	st.start(0)
	st.start(1)
	st.oneCluster()
	st.awaitRecordedAddresses()
}

func TestReplaceDeadNodeAtItsAddress(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	st.swapAddresses(2, 3)
	st.start(3)
	if _, err := st.client().AddNode(st.ctx(), st.peers[3].APIAddr); !errors.Is(err, status.Conflict) {
		t.Errorf("a second member at one address: %v", err)
	}
	st.stop(3)
	st.replace(2, 3)
	st.oneCluster()
	st.awaitRecordedAddresses()
}

// Otherwise two of five nodes would be a majority, and a leader would depose itself.
func TestNodeDoesNotAnswerForTheFormerOwnerOfItsAddress(t *testing.T) {
	t.Parallel()
	st := newSite(t, 3, 4)
	st.swapAddresses(0, 1)
	st.start(0)
	dead, addr := raft.ServerID(st.peers[1].ID), raft.ServerAddress(st.peers[0].RaftAddr)
	st.leader()
	for _, s := range []*Server{st.nodes[2], st.nodes[0]} {
		head := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(s.id), Addr: []byte(s.trans.LocalAddr())}
		for range 4 { // the pool may have broken connections
			for kind, err := range map[string]error{
				"pre-vote": s.trans.RequestPreVote(dead, addr, &raft.RequestPreVoteRequest{RPCHeader: head}, &raft.RequestPreVoteResponse{}),
				"vote":     s.trans.RequestVote(dead, addr, &raft.RequestVoteRequest{RPCHeader: head}, &raft.RequestVoteResponse{}),
				"append":   s.trans.AppendEntries(dead, addr, &raft.AppendEntriesRequest{RPCHeader: head}, &raft.AppendEntriesResponse{}),
			} {
				if err == nil {
					t.Fatalf("%s takes the %s response of meta-1 for that of %s", s.id, kind, dead)
				}
			}
		}
	}
	s := st.nodes[0]
	own := &raft.AppendEntriesRequest{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(s.id), Addr: []byte(addr), Term: 1000}
	if err := s.trans.AppendEntries(dead, addr, own, &raft.AppendEntriesResponse{}); err == nil || s.raft.Load().CurrentTerm() >= own.Term {
		t.Fatalf("%s follows its own heartbeat: %v", s.id, err)
	}
	st.replace(1, 3)
	st.oneCluster()
}
