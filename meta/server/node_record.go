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
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// recordEverywhere has the nodes that respond record a committed change of the members. It waits only
// briefly for one that lags, which records the change when it has caught up.
func (s *Server) recordEverywhere(ctx context.Context, nodes []*pb.NodeReply) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	need := s.logged()
	var wg sync.WaitGroup
	for _, n := range nodes {
		p, ok := s.member(raft.ServerID(n.Id))
		if !ok || n.Id == s.id || n.State == "unreachable" {
			continue
		}
		wg.Go(func() {
			for { // a leader that has removed itself sends no more entries
				rep := s.askWith(ctx, p.APIAddr, &pb.NodeRequest{Record: true})
				if rep == nil || rep.LastIndex >= need || !s.leads() || linux.Sleep(ctx, learnPoll) != nil {
					return
				}
			}
		})
	}
	if err := s.saveRecords(); err != nil {
		s.log.Warn("cannot record the metadata nodes", "err", err)
	}
	wg.Wait()
}

// saveRecords updates the record and the members file. It stops the node if the record cannot be
// written, unless the error may pass.
func (s *Server) saveRecords() error {
	r := s.raft.Load()
	if r == nil {
		return nil
	}
	err := s.updateRecord(r)
	if err != nil && !passes(err) {
		s.fail(err)
	} else if err := s.saveMembers(); err != nil {
		s.log.Warn("cannot save the list of metadata nodes", "err", err)
	}
	return err
}

// passes reports whether a failed write is worth repeating.
func passes(err error) bool { return errors.Is(err, unix.ENOSPC) || allowance.OutOfDescriptors(err) }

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
