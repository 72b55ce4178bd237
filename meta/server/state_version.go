package server

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file handles rolling upgrades, during which nodes run different versions; state.Format
// defines the versions. Commands newer than the version in use are refused. The leader raises the
// version on request, if every member, including learners, reports support for a newer one. From
// then on an older binary can neither open its directory, join the cluster nor apply the log.

func tooNew(used, knows uint32) error {
	return status.Errorf(status.Unsupported, "the metadata cluster uses state version %d and this binary supports only %d: start the newer "+
		"version (a downgrade is possible only until `cairn upgrade finish`)", used, knows)
}

func (s *Server) formatInUse() (used uint32, err error) {
	err = s.fsm.read(func(kv state.KV) { used = state.FormatOf(kv) })
	return used, err
}

// checkFormat refuses a command that some member might not understand. A new cluster's version is
// raised within a second; checkFormat tries at once, so that its first command does not have to wait.
func (s *Server) checkFormat(cmd *pb.Command) error {
	if state.NeedsFormat(cmd) <= 1 {
		return nil // most commands; no need to read the state
	}
	var refused error
	check := func() error {
		return s.fsm.read(func(kv state.KV) { refused = state.CheckFormat(kv, cmd) })
	}
	if err := check(); err != nil || refused == nil {
		return err
	}
	if err := errors.Join(s.raiseFormat(), check()); err != nil {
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

// youngFor is how long the first volumes of a new cluster wait for its remaining metadata nodes to
// start.
const youngFor = 5 * time.Second

// awaitFirstUpgrade delays the creation of a volume with the default replica count until the state
// can record that the volume wants more replicas, which requires version 6. A new cluster starts at
// version 1 and upgrades as soon as all its nodes have started. An older cluster does not wait,
// because a lost node must not delay volumes after every election.
func (s *Server) awaitFirstUpgrade(t *term) error {
	used, begun := uint32(0), s.cfg.clock().UnixNano()
	err := s.fsm.read(func(kv state.KV) {
		used = state.FormatOf(kv)
		for _, first := range state.Events(kv, 0, 1) {
			begun = first.TimeUnixNs
		}
	})
	if err != nil || used > 1 || s.cfg.format < 6 || s.cfg.clock().Sub(time.Unix(0, begun)) > s.cfg.youngFor {
		return err
	}
	if err := s.raiseFormat(); err != nil {
		return err
	}
	if used, err = s.formatInUse(); err == nil && used == 1 && linux.SinceBoot() < t.Since()+s.cfg.youngFor {
		err = status.Errorf(status.Unavailable, "the cluster is new, and not all of its metadata nodes have started yet: retry")
	}
	return err
}

// automaticFormat is the state version of the second release, which enabled it without a command.
const automaticFormat = 6

// raiseFormat upgrades the state of a cluster that has no release to return to: a new one, or one
// that this release has restored from an older backup. Earlier releases cannot join the latter, and
// its closed volumes need state.FoundFormat. Any other cluster rises only to automaticFormat.
func (s *Server) raiseFormat() error {
	if _, err := s.lead(); err != nil {
		return nil // only the leader upgrades
	}
	used, err := s.formatInUse()
	restored := s.lineage.Load() != nil && used < state.FoundFormat
	all := s.cfg.format
	if used > 1 && !restored {
		all = min(all, automaticFormat)
	}
	if err != nil || used >= all {
		return err
	}
	for _, n := range s.nodes(s.ctx) {
		all = min(all, n.Format) // 0 if the node did not respond
	}
	if all <= used {
		return nil
	}
	return s.useFormat(all)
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
	if _, err := s.lead(); err != nil {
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
