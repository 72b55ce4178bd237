// This file serves searches of the node's audit log, and finds the events for a command's line.

package server

import (
	"context"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SearchAudit implements pb.MetaServer.
func (s *Server) SearchAudit(ctx context.Context, q *pb.AuditSearch) (*pb.AuditLines, error) {
	rep, err := s.cfg.Audit.Search(ctx, q)
	if err != nil {
		rep = &pb.AuditLines{Status: uint32(status.IO), Detail: "it cannot read its audit log: " + err.Error()}
	}
	return rep, nil
}

// auditedEvents is the most events of one command that its line in the audit log repeats.
const auditedEvents = 8

// applyWithEvents applies a command, and adds its events to the result. It saves that work for the
// commands that hosts send for themselves.
func applyWithEvents(kv state.KV, cmd *pb.Command) *pb.Result {
	if cmd.ForUser == "" && strings.HasPrefix(cmd.Owner, keyring.AnyHost) {
		return state.Apply(kv, cmd)
	}
	before := state.NewestEvent(kv)
	res := state.Apply(kv, cmd)
	res.Events = state.EventTexts(kv, before, auditedEvents)
	return res
}
