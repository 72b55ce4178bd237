// This file detects that a node's state differs from the majority's. state_copy.go repairs it.
//
// Two hashes are comparable only at the same log index. Idle nodes are at the same index anyway.
// For busy ones, the leader commits an audit entry every few seconds, at which each node records
// its hash.

package server

import (
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

const auditEvery = 5 * time.Second

// hashAt is a node's state hash at a log index. The index is 0 if the node has reported none.
type hashAt struct{ index, hash uint64 }

func auditedHash(r *pb.NodeReply) hashAt { return hashAt{r.AuditIndex, r.AuditHash} }
func appliedHash(r *pb.NodeReply) hashAt { return hashAt{r.Applied, r.StateHash} }

// divergence is the evidence that a node's state is wrong.
type divergence struct {
	hashAt            // of that node
	want     uint64   // the majority's hash at the same index
	majority []string // the ids of the nodes that have it
}

// divergences remembers the members that have diverged, until they agree with the majority again.
// While such a member is down, only the other nodes can report that.
type divergences struct {
	mu   sync.Mutex // guards byID
	byID map[string]*divergence
}

// of returns the evidence against a member, or nil.
func (d *divergences) of(id string) *divergence {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byID[id]
}

// update compares the hashes of the members. A member of another lineage has another log, so its
// hashes mean nothing. Learners do not count towards a majority, because none of them can serve the copy.
func (d *divergences) update(members []*pb.NodeReply, lineage *pb.Lineage) {
	d.mu.Lock()
	defer d.mu.Unlock()
	next := map[string]*divergence{}
	for _, r := range members {
		next[r.Id] = d.byID[r.Id]
	}
	d.byID = next
	replies := slices.DeleteFunc(slices.Clone(members), func(r *pb.NodeReply) bool { return !related(lineage, r.Lineage) })
	voting := withoutLearners(replies)
	quorum := len(withoutLearners(members))/2 + 1
	for _, hashOf := range []func(*pb.NodeReply) hashAt{auditedHash, appliedHash} { // the later index decides
		want, majority := majorityHash(voting, quorum, hashOf)
		for _, r := range replies {
			switch has := hashOf(r); {
			case majority == nil || has.index != want.index:
			case has == want:
				next[r.Id] = nil
			default:
				next[r.Id] = &divergence{has, want.hash, majority}
			}
		}
	}
}

func withoutLearners(nodes []*pb.NodeReply) []*pb.NodeReply {
	return slices.DeleteFunc(slices.Clone(nodes), func(n *pb.NodeReply) bool { return n.Role == "learner" })
}

// majorityHash returns the hash that at least quorum nodes have, and their ids, or no ids.
func majorityHash(replies []*pb.NodeReply, quorum int, hashOf func(*pb.NodeReply) hashAt) (hashAt, []string) {
	groups := map[hashAt][]string{}
	for _, r := range replies {
		groups[hashOf(r)] = append(groups[hashOf(r)], r.Id)
	}
	for h, ids := range groups {
		if h.index > 0 && len(ids) >= quorum {
			return h, ids
		}
	}
	return hashAt{}, nil
}

// compare periodically compares the nodes' hashes, and collects their free space and clocks. It
// also works while full disks block all commits.
func (s *Server) compare() {
	var repair stateCopy
	for linux.Sleep(s.ctx, s.cfg.audit) == nil && s.Err() == nil {
		replies := s.nodes(s.ctx)
		s.peerFree(replies)
		s.peerClocks(replies)
		s.checkState(&repair, replies)
	}
}

// checkState makes one attempt to repair this node's state, if it has ever diverged.
func (s *Server) checkState(repair *stateCopy, members []*pb.NodeReply) {
	s.diverged.update(members, s.lineage.Load().proto())
	if d := s.diverged.of(s.id); d != nil {
		repair.evidence = d
	}
	if repair.evidence != nil {
		s.replaceState(repair)
	}
}
