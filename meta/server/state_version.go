package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file handles rolling upgrades, during which nodes run different versions; state.Format
// defines the versions. Commands newer than the version in use are refused. The leader raises the
// version on request, if every member, including learners, reports support for a newer one. From
// then on an older binary can neither open its directory, join the cluster nor apply the log.
//
// Below state.MinFormat a leader serves only membership changes and backups, and raises the version
// without a request. Every new cluster begins there, and so does the stored state of an early release.
// That step cannot be undone, so it waits until no daemon of an earlier release runs.

func tooNew(used, knows uint32) error {
	return status.Errorf(status.Unsupported, "the metadata cluster uses state version %d and this binary supports only %d: start the newer "+
		"version (a downgrade is possible only until `cairn upgrade finish`)", used, knows)
}

func (s *Server) formatInUse() (used uint32, err error) {
	err = s.fsm.read(func(kv state.KV) { used = state.FormatOf(kv) })
	return used, err
}

// checkFormat refuses a command that some member might not understand.
func (s *Server) checkFormat(cmd *pb.Command) (refused error) {
	if state.NeedsFormat(cmd) <= 1 {
		return nil // most commands; no need to read the state
	}
	if err := s.fsm.read(func(kv state.KV) { refused = state.CheckFormat(kv, cmd) }); err != nil {
		return err
	}
	return refused
}

// checkClient refuses a command for which the caller's release lacks a safeguard.
func (s *Server) checkClient(ctx context.Context, cmd *pb.Command) error {
	if cmd.Task != nil || !access.Outdated(ctx) || !state.NeedsSafeguards(cmd) {
		return nil
	}
	used, err := s.formatInUse()
	if err != nil || used < state.SafeguardsFormat {
		return err
	}
	return access.ErrOutdated
}

// checkHost refuses the heartbeat of a host that was left running with a release before 1.2.0.
func (s *Server) checkHost(req *pb.RenewRequest) (refused error) {
	if req.Pace != nil { // no such release sends it; the host's record may be from a restored backup
		return nil
	}
	if err := s.fsm.read(func(kv state.KV) { refused = state.CheckHostRelease(state.HostByName(kv, req.Host)) }); err != nil {
		return err
	}
	return refused
}

// serving is lead for everything that needs state.MinFormat.
func (s *Server) serving() (*term, error) {
	t, err := s.lead()
	if err != nil || t.serves.Load() {
		return t, err
	}
	if err := s.raiseFormat(t); err != nil {
		return nil, err
	}
	t.serves.Store(true)
	return t, nil
}

// raiseFormat brings the state to state.MinFormat, or says which daemon prevents that. Only a new
// cluster rises further: the last step is left to `cairn upgrade finish`, which demands the safe
// defaults that an early release lacks.
func (s *Server) raiseFormat(t *term) error {
	var used uint32
	var inUse bool // the first release served at version 1 for as long as a node had never started
	err := s.fsm.read(func(kv state.KV) { used, inUse = state.FormatOf(kv), len(state.Hosts(kv)) > 0 })
	floor := min(state.MinFormat, s.cfg.format)
	if err != nil || used >= floor {
		return err
	}
	to, needed := s.cfg.format, floor
	if used > 1 || inUse {
		to, needed = floor, s.cfg.format // beside 1.2.0, the step would finish the upgrade to that release unchecked
	}
	nodes := s.nodes(s.ctx)
	if early := slices.DeleteFunc(slices.Clone(nodes), func(n *pb.NodeReply) bool { return n.Format == 0 || n.Format >= needed }); len(early) > 0 {
		refusal := status.Errorf(status.Unsupported, "metadata node %s runs an earlier release, and %s", early[0].Name, s.waysOut(used))
		s.yieldTo(t, early, refusal)
		return refusal
	}
	if err := s.checkNoEarlierHost(t, used); err != nil {
		return err
	}
	for _, n := range nodes {
		if n.Format == 0 {
			return status.Errorf(status.Unavailable, "the cluster is new or comes from a release before 1.2.0, so it serves only once all metadata nodes have started: "+
				"start %s, or remove it with `cairn meta remove %[1]s`", n.Name)
		}
		to = min(to, n.Format)
	}
	if inUse && linux.SinceBoot() < t.Since()+s.cfg.Lease { // a running host sends several heartbeats in that time
		return status.Errorf(status.Unavailable, "the cluster comes from a release before 1.2.0, and waits %v to see that no host of an earlier release runs: retry", s.cfg.Lease)
	}
	return s.useFormat(to)
}

func (s *Server) waysOut(used uint32) string {
	return fmt.Sprintf("this release cannot serve state version %d: put the previous release back on metadata node %s and upgrade through 1.2.0, including its "+
		"`cairn upgrade finish`; or stop all daemons and install this release on every machine, which cannot be undone", used, nameOf(s.id))
}

// heartbeat says which host was heard, and when.
type heartbeat struct {
	host string
	at   time.Duration // CLOCK_BOOTTIME
}

// noteStartingHost counts a session that an earlier release opens for a host as its heartbeat. A host sends
// none until it has a session.
func (s *Server) noteStartingHost(name string) {
	isHost := false
	if s.fsm.read(func(kv state.KV) { isHost = state.HostByName(kv, name) != nil }) == nil && isHost {
		s.earlierHost.Store(&heartbeat{name, linux.SinceBoot()})
	}
}

// checkNoEarlierHost fails until a lease period after the last heartbeat of an earlier release.
func (s *Server) checkNoEarlierHost(t *term, used uint32) error {
	last := s.earlierHost.Load()
	if last == nil || linux.SinceBoot() >= last.at+s.cfg.Lease {
		return nil
	}
	err := status.Errorf(status.Unavailable, "host %s still runs an earlier release, and %s", last.host, s.waysOut(used))
	t.warned.Do(func() { s.log.Error("this metadata node serves nothing", "err", err) })
	return err
}

// yieldTo has one of the nodes elected, so that a cluster of an early release keeps serving after
// this one was installed on one of its machines by mistake.
func (s *Server) yieldTo(t *term, nodes []*pb.NodeReply, why error) {
	i := slices.IndexFunc(nodes, func(n *pb.NodeReply) bool { return n.Role == "voter" })
	if i < 0 || !t.yielding.TryLock() {
		return
	}
	defer t.yielding.Unlock()
	s.log.Warn("handing the leadership to a node of an earlier release", "node", nodes[i].Name, "err", why)
	if err := s.elect(s.ctx, nodes[i].Id); err != nil {
		s.log.Warn("cannot hand over the leadership", "err", err)
	}
}

func (s *Server) useFormat(format uint32) error {
	return s.propose(&pb.Housekeeping{Audit: true, Format: format, ClusterUuid: newUUID(), Tiebreaker: s.sawTiebreaker.Load()})
}

// FinishUpgrade implements pb.MetaServer.
func (s *Server) FinishUpgrade(ctx context.Context, _ *pb.FinishUpgradeRequest) (*pb.NodesReply, error) {
	return s.changed(ctx, s.finishUpgrade(ctx))
}

// finishUpgrade upgrades the state to the newest version that any member supports, if all do.
func (s *Server) finishUpgrade(ctx context.Context) error {
	if _, err := s.serving(); err != nil {
		return err
	}
	nodes, newest := s.nodes(ctx), s.cfg.format
	for _, n := range nodes {
		newest = max(newest, n.Format)
	}
	if used, err := s.formatInUse(); err != nil || used >= newest {
		return err
	}
	for _, n := range nodes {
		switch {
		case n.Format == 0:
			return status.Errorf(status.Conflict, "metadata node %s does not respond: start it, or remove it with `cairn meta remove %[1]s`; nothing was changed", n.Name)
		case n.Format < newest:
			return status.Errorf(status.Conflict, "metadata node %s supports only state version %d: run `cairn upgrade` first; nothing was changed", n.Name, n.Format)
		}
	}
	return s.useFormat(newest)
}
