// This file keeps a node's record (node_dir.go) in step with raft. The record matters once the log is
// damaged or gone: it proves that the node had one, and names the nodes to repair it from. Each node
// updates it periodically, and a change of the members has it updated before the change is reported.

package server

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// recordEverywhere has the running nodes record a committed change of the members. One that fails to
// do so in time records the change later.
func (s *Server) recordEverywhere(ctx context.Context, nodes []*pb.NodeReply) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	need := s.logged()
	var wg sync.WaitGroup
	for _, n := range nodes {
		if p, ok := s.member(raft.ServerID(n.Id)); ok && n.State != "unreachable" && runsRaft(n) {
			wg.Go(func() {
				if err := s.awaitRecord(ctx, p, need); err != nil {
					s.log.Warn("a metadata node has not recorded the change of the members yet", "peer", p.Name(), "err", err)
				}
			})
		}
	}
	wg.Wait()
}

// awaitRecord waits until a node has recorded the members of a log that reaches the index need.
func (s *Server) awaitRecord(ctx context.Context, p Peer, need uint64) error {
	if p.ID == s.id {
		return s.saveRecords()
	}
	for {
		switch rep := s.askWith(ctx, p.APIAddr, &pb.NodeRequest{Record: true}); {
		case rep.GetRecordProblem() != "":
			return errors.New(rep.RecordProblem)
		case rep.GetLastIndex() >= need:
			return nil
		case !s.leads(): // it has removed itself, and sends no more entries
			return raft.ErrNotLeader
		}
		if err := linux.Sleep(ctx, learnPoll); err != nil {
			return err
		}
	}
}

// saveRecords updates the record and the members file.
func (s *Server) saveRecords() error {
	r := s.raft.Load()
	if r == nil {
		return nil
	}
	err := s.updateRecord(r)
	unsaved := s.saveMembers()
	if s.cfg.Retries.Note(noteMembers, unsaved); unsaved != nil {
		s.log.Warn("cannot save the list of metadata nodes", "err", unsaved)
	}
	return err
}

// updateRecord records that the node has a log, that it has caught up, and who the members are.
func (s *Server) updateRecord(r *raft.Raft) error {
	d := s.dir
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, was, changed := &d.rec, d.rec, false
	if rec.JoinID != "" && !rec.Added && r.LastIndex() > 0 {
		rec.Added, changed = true, true
	}
	if need := rec.NeedIndex; need > 0 && r.AppliedIndex() >= need {
		rec.NeedIndex, changed = 0, true
		s.log.Info("caught up with the metadata cluster: this node votes again", "index", need)
	}
	// The log of a node that is catching up may end at an earlier set of members.
	if ps := s.members(); rec.NeedIndex == 0 && role(s.servers(), s.id) != "none" && !slices.Equal(ps, rec.Members) {
		rec.Members, changed = ps, true
		s.known.Store(&ps)
	}
	if !changed {
		return nil
	}
	err := d.save()
	if err != nil {
		*rec = was
	}
	return err
}
