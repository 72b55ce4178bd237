package server

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// What the leader does by itself has no clock: these are its timers.

const (
	housekeepingEvery = time.Second // between two looks at what is due
	queueEvery        = 500 * time.Millisecond
	failoverEvery     = 500 * time.Millisecond
	rebalanceEvery    = 5 * time.Second
	copiesEvery       = time.Second
	warnEvery         = time.Second
)

func (s *Server) runSteps() {
	s.whileLeading(housekeepingEvery, nil, "metadata housekeeping", s.housekeeping)
	s.whileLeading(s.cfg.audit, nil, "metadata audit", s.audit)
	s.whileLeading(s.cfg.Timeout, nil, "measuring the metadata disk", s.remeasure)
	s.whileLeading(queueEvery, s.kick, "the queue of VMs does not go on", (*leader.Term).Queue)
	s.whileLeading(failoverEvery, nil, "VMs are not started elsewhere", func(t *leader.Term, now time.Duration) error {
		defer s.kickQueue()
		return t.Failover(now)
	})
	s.whileLeading(rebalanceEvery, nil, "rebalancing does not go on", (*leader.Term).Rebalance)
	s.whileLeading(copiesEvery, nil, "making more copies of volumes that want them", (*leader.Term).MoreCopies)
	s.whileLeading(leader.MarkEvery, nil, "how far the stores have come is not noted", (*leader.Term).SaveMarks)
	s.whileLeading(liveEvery, nil, "what volumes of tenants take up is not known", s.measureLive)
	s.whileLeading(s.cfg.auditEnds, nil, "how far the audit goes is not noted", s.tellAuditEnds)
	s.whileLeading(warnEvery, nil, "telling what has changed", (*leader.Term).Warn)
}

// whileLeading has a step done at intervals, and when kicked, while this node leads. An
// error is logged when it is another one than last time.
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
			t, err := s.lead()
			if err != nil {
				continue // not the leader any more, or not yet ready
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

// node is what the leader's steps need of this one.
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
		go n.s.tellHost(to)
	}
	return res, err
}

// tellHost has a host ask at once what there is to do for its VMs. If it does not hear it,
// its next heartbeat does.
func (s *Server) tellHost(name string) {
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
