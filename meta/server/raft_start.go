// This file configures and starts raft and the node's background goroutines.

package server

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func (s *Server) raftConfig(kept bool) *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID = raft.ServerID(s.id)
	c.HeartbeatTimeout, c.ElectionTimeout = s.cfg.Timeout, s.cfg.Timeout
	c.LeaderLeaseTimeout = s.cfg.Timeout // the longest that raft allows; reads do not rely on this lease
	c.CommitTimeout = min(c.CommitTimeout, s.cfg.Timeout/4)
	c.BatchApplyCh = false // a batch in the channel could outlive the term that it was meant for
	c.PreVoteDisabled = false
	c.NoSnapshotRestoreOnStart = kept
	c.NoLegacyTelemetry = true
	c.Logger = raftLogger(s.log)
	if s.cfg.snapEvery > 0 {
		c.SnapshotThreshold, c.TrailingLogs, c.SnapshotInterval = s.cfg.snapEvery, s.cfg.snapEvery, 50*time.Millisecond
	}
	return c
}

func (s *Server) configuration() raft.Configuration {
	var c raft.Configuration
	for _, p := range s.knownMembers() {
		c.Servers = append(c.Servers, raft.Server{ID: raft.ServerID(p.ID), Address: uniqueAddr(c.Servers, s.locate(p))})
	}
	return c
}

// ServerAddr implements raft.ServerAddressProvider.
func (s *Server) ServerAddr(id raft.ServerID) (raft.ServerAddress, error) {
	if p, ok := s.member(id); ok {
		return raft.ServerAddress(p.RaftAddr), nil
	}
	return "", status.Errorf(status.NotFound, "metadata node %s is not in the cluster", id)
}

// start runs raft. The node's record must already mark it as joined.
func (s *Server) start() error {
	rec := s.dir.record()
	var vote *voter
	if rec.NeedIndex > 0 || rec.AboveTerm > 0 && s.oldTerm <= rec.AboveTerm { // raft itself never returns to an earlier term
		vote = &voter{need: rec.NeedIndex, above: rec.AboveTerm, applied: s.applied, logged: s.logged,
			header: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(s.id), Addr: []byte(s.addrs[raft.ServerID(s.id)].RaftAddr)}}
	}
	var logs raft.LogStore = s.logs
	if s.cfg.logs != nil {
		logs = s.cfg.logs(logs)
	}
	cache, err := raft.NewLogCache(512, meteredLog{logs, &s.disk})
	if err != nil {
		return err
	}
	logs = copyingLogCache{cache}
	var stable raft.StableStore = s.vote
	if s.cfg.vote != nil {
		stable = s.cfg.vote(stable)
	}
	stable = patientTerm{guardedVote{meteredVote{stable, &s.disk}, vote}, s}
	streams := newStreams(s.cfg.RaftListener, s.cfg.Keys)
	streams.lineage, streams.admit = func() *pb.Lineage { return s.lineage.Load().proto() }, s.admitLineage
	s.trans = newTransport(s.id, streams, s, vote, s.leadsIn, raftLogger(s.log))
	r, err := raft.NewRaft(s.raftConfig(s.kept), s.fsm, logs, stable, s.snaps, s.trans)
	if err != nil {
		return errors.Join(cmp.Or(s.Err(), fmt.Errorf("starting raft: %w", err)), s.trans.Close())
	}
	s.trans.disk.Store(&slowDisk{patience: s.diskPatience, blockedIn: func(term uint64) bool {
		age := s.disk.writing()
		return age > 0 && age < hungTicks*s.cfg.tick && r.CurrentTerm() <= term
	}})
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if l, ok := o.Data.(raft.LeaderObservation); ok {
			s.trans.backoff.follows(l.LeaderID, raft.ServerID(s.id))
		}
		return false
	}))
	s.verify.check, s.verify.done = s.confirm, s.done
	s.mu.Lock()
	closed := s.closed
	if !closed {
		s.raft.Store(r)
		s.wg.Go(s.watchLeadership)
		s.wg.Go(s.watchdog)
		s.wg.Go(s.keepFiles)
		s.wg.Go(s.watchDisk)
		if s.cfg.Tiebreaker {
			s.wg.Go(s.breakTies)
		}
		s.runSteps()
		s.wg.Go(s.compare)
		s.wg.Go(s.scrubLog)
		s.wg.Go(s.boundLog)
		s.wg.Go(s.keepTrust)
		s.wg.Go(s.keepClusterFiles)
		s.wg.Go(s.keepBackups)
		s.book.surveyNow() // a node that a restore has superseded should stop before its first election
	}
	s.mu.Unlock()
	if closed {
		return errors.Join(r.Shutdown().Error(), s.trans.Close())
	}
	s.log.Info("metadata node started", "raft", s.cfg.RaftListener.Addr(), "api", s.cfg.APIListener.Addr(), "state_kept", s.kept)
	return nil
}

// Campaign makes a node without a leader start an election now rather than after its timeout. It
// returns false if raft is not running yet.
func (s *Server) Campaign() bool {
	r := s.raft.Load()
	if r == nil {
		return false
	}
	// Raft checks its timer when the timeout gets shorter.
	usual := r.ReloadableConfig()
	longer := usual
	longer.HeartbeatTimeout, longer.ElectionTimeout = usual.HeartbeatTimeout+1, usual.ElectionTimeout+1
	return errors.Join(r.ReloadConfig(longer), r.ReloadConfig(usual)) == nil
}

// leadsIn reports whether this node leads in that term.
func (s *Server) leadsIn(term uint64) bool {
	r := s.raft.Load()
	return r != nil && r.State() == raft.Leader && r.CurrentTerm() == term
}

func (s *Server) applied() uint64 {
	if r := s.raft.Load(); r != nil {
		return r.AppliedIndex()
	}
	return 0
}

// logged returns the index of the last entry in the log or the snapshot.
func (s *Server) logged() uint64 {
	if r := s.raft.Load(); r != nil {
		return r.LastIndex()
	}
	return s.oldIndex
}
