package server

import (
	"context"
	"slices"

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

// raiseFormat brings the state to state.MinFormat, or says which member prevents that. Only a new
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
	to := s.cfg.format
	if used > 1 || inUse {
		to = floor
	}
	nodes := s.nodes(s.ctx)
	if early := slices.DeleteFunc(slices.Clone(nodes), func(n *pb.NodeReply) bool { return n.Format == 0 || n.Format >= floor }); len(early) > 0 {
		s.yieldTo(t, early)
		return status.Errorf(status.Unsupported, "metadata node %s runs a release before 1.2.0, which cannot share a cluster with this one: "+
			"install 1.2.0 on node %s and upgrade through that release, or stop all daemons and install this release on every machine", early[0].Name, nameOf(s.id))
	}
	for _, n := range nodes {
		if n.Format == 0 {
			return status.Errorf(status.Unavailable, "the cluster is new or comes from a release before 1.2.0, so it serves only once all metadata nodes have started: "+
				"start %s, or remove it with `cairn meta remove %[1]s`", n.Name)
		}
		to = min(to, n.Format)
	}
	return s.useFormat(to)
}

// yieldTo has one of the nodes elected, so that a cluster of an early release keeps serving after
// this one was installed on one of its machines by mistake.
func (s *Server) yieldTo(t *term, nodes []*pb.NodeReply) {
	i := slices.IndexFunc(nodes, func(n *pb.NodeReply) bool { return n.Role == "voter" })
	if i < 0 || !t.yielding.TryLock() {
		return
	}
	defer t.yielding.Unlock()
	s.log.Warn("handing the leadership to a node of a release before 1.2.0: upgrade the cluster through that release, or with all daemons stopped", "node", nodes[i].Name)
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
