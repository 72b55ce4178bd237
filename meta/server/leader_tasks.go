package server

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file runs the leader's periodic tasks. Package leader has no clock, so their timers are
// here.

const (
	housekeepingEvery = time.Second // interval between checks for due work
	queueEvery        = 500 * time.Millisecond
	failoverEvery     = 500 * time.Millisecond
	rebalanceEvery    = 5 * time.Second
	copiesEvery       = time.Second
	policiesEvery     = time.Second
	sweepsEvery       = 10 * time.Second
	tasksEvery        = time.Second
	warnEvery         = time.Second
)

func (s *Server) runSteps() {
	s.whileLeading(housekeepingEvery, nil, "metadata housekeeping failed", s.housekeeping)
	s.whileLeading(s.cfg.audit, nil, "metadata audit failed", s.audit)
	s.whileLeading(s.cfg.Timeout, nil, "cannot measure the metadata disk's latency", s.remeasure)
	s.whileLeading(queueEvery, s.kick, "cannot process the VM queue", (*leader.Term).Queue)
	s.whileLeading(failoverEvery, nil, "cannot fail over VMs", func(t *leader.Term, now time.Duration) error {
		defer s.kickQueue()
		return t.Failover(now)
	})
	s.whileLeading(policiesEvery, nil, "cannot run policies", (*leader.Term).Protect)
	s.whileLeading(sweepsEvery, nil, "cannot start the sweep of a repository", (*leader.Term).Sweep)
	s.whileLeading(tasksEvery, s.kickTasks, "cannot assign tasks", (*leader.Term).Tasks)
	s.whileLeading(rebalanceEvery, nil, "cannot rebalance", (*leader.Term).Rebalance)
	s.whileLeading(copiesEvery, nil, "cannot add replicas to volumes that need more", (*leader.Term).MoreCopies)
	s.whileLeading(warnEvery, nil, "cannot record the outages of stores", (*leader.Term).Outages)
	s.whileLeading(copiesEvery, nil, "cannot record the end of rebuilds", (*leader.Term).Rebuilds)
	s.whileLeading(copiesEvery, nil, "cannot record the progress of comparisons", (*leader.Term).SaveComparisons)
	s.whileLeading(leader.MarkEvery, nil, "cannot record store progress marks", (*leader.Term).SaveMarks)
	s.whileLeading(leader.ExportsEvery, nil, "cannot delete the snapshots of killed exports", (*leader.Term).ExpireExports)
	s.whileLeading(liveEvery, nil, "cannot measure tenants' space usage", s.measureLive)
	s.whileLeading(s.cfg.auditEnds, nil, "cannot checkpoint the audit logs", s.checkpointAuditLogs)
	s.whileLeading(warnEvery, nil, "cannot log status changes", (*leader.Term).Warn)
}

// whileLeading runs step periodically, and on each kick, while this node leads. It logs an error
// only if it differs from the previous one.
func (s *Server) whileLeading(every time.Duration, kick <-chan struct{}, fails string, step func(t *leader.Term, now time.Duration) error) {
	s.wg.Go(func() {
		tick := time.NewTicker(every)
		defer tick.Stop()
		last := ""
		for {
			select {
			case <-s.ctx.Done():
				return
			case <-tick.C:
			case <-kick:
			}
			if !s.leads() {
				continue
			}
			t, err := s.serving()
			if err != nil {
				continue // no longer the leader, or not ready yet
			}
			text := ""
			if err := step(t.Term, linux.SinceBoot()); err != nil {
				text = err.Error()
			}
			if text != "" && text != last && s.ctx.Err() == nil {
				s.log.Warn(fails, "err", text)
			}
			last = text
		}
	})
}

// kickQueue runs the queue now.
func (s *Server) kickQueue() {
	select {
	case s.kick <- struct{}{}:
	default:
	}
}

// node adapts a Server to the interfaces that package leader needs.
type node struct{ s *Server }

var (
	_ leader.State = node{}
	_ leader.Log   = node{}
)

// Read implements leader.State.
func (n node) Read(f func(kv state.KV)) error { return n.s.fsm.read(f) }

// Commit implements leader.Log.
func (n node) Commit(cmd *pb.Command) (*pb.Result, error) {
	if err := n.s.checkFree(cmd); err != nil {
		return nil, err
	}
	res, err := n.s.stampAndCommit(cmd)
	if to := cmd.GetBindVm().GetHost(); err == nil && res.Status == 0 && to != "" {
		go n.s.notifyHost(to)
	}
	return res, err
}

// notifyHost prompts a host to check its VMs and tasks now. If the call fails, the host's next heartbeat has
// the same effect.
func (s *Server) notifyHost(name string) {
	addr := ""
	if s.fsm.read(func(kv state.KV) { addr = state.HostByName(kv, name).GetControlAddr() }) != nil || addr == "" {
		return
	}
	ctx, cancel := context.WithTimeout(s.ctx, askTimeout)
	defer cancel()
	if conn, err := s.dialTo(addr, keyring.HostName(name)); err == nil {
		_, _ = pb.NewHostControlClient(conn).LookNow(ctx, &pb.VMRef{})
	}
}
