// This file authorizes the commands about users' credentials, and lists those.

package server

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// authorizeCredential restricts the revocations of all but administrators to their own keys, and
// the role Attach to its own attachments.
func (s *Server) authorizeCredential(ctx context.Context, cmd *pb.Command) error {
	if cmd.GetRevokeKey() == nil && cmd.GetForceDetach() == nil {
		return nil
	}
	p := keyring.Caller(ctx)
	if access.RoleOf(p)&access.Admin != 0 {
		return nil
	}
	var bad error
	err := s.fsm.read(func(kv state.KV) {
		switch op := cmd.Op.(type) {
		case *pb.Command_RevokeKey: // a narrowed key cannot revoke its name's stronger ones
			if id := state.ValidKey(s.cfg.Keys.Trust(), op.RevokeKey.GetKey()); id == nil || id.Name != p.Name || !state.Includes(p.Role, id.Role) {
				bad = state.NoKey(state.KeyID(op.RevokeKey.GetKey()))
			}
		case *pb.Command_ForceDetach:
			if v := state.VolumeByID(kv, op.ForceDetach.GetVolumeId()); v.GetHolderHost() != "" {
				bad = access.MayDetach(p, v)
			}
		}
	})
	return cmp.Or(err, bad)
}

// reduceForAttach adapts a reply to a caller with the role Attach. Such a caller may not ask a node
// about itself, so the reply has the cluster's name as in that answer: the ids of CSI nodes contain
// it, and hosts may be configured with another.
func (s *Server) reduceForAttach(p keyring.Peer, rep *pb.QueryReply) {
	access.HideHosts(p, rep)
	if access.RoleOf(p) == access.Attach {
		rep.ClusterId = cmp.Or(s.cfg.Cluster, rep.ClusterId)
	}
}

// changesKeyList reports whether a client's command creates a new version of the key list.
func changesKeyList(cmd *pb.Command) bool {
	return cmd.GetChangeTrust() != nil || cmd.GetSetRole() != nil || cmd.GetRevokeKey() != nil || cmd.GetSignOn() != nil
}

// endsCaller reports whether a change of the key list closes its caller's connection.
func (s *Server) endsCaller(p keyring.Peer, cmd *pb.Command) bool {
	if op := cmd.GetRevokeKey(); op != nil {
		t := s.cfg.Keys.Trust()
		for id := state.ValidKey(t, s.cfg.Keys.ListedKey(p)); id != nil; id = state.ValidKey(t, id.Parent) {
			if bytes.Equal(id.Key, op.Key) {
				return true
			}
		}
	}
	return slices.Contains(cmd.GetChangeTrust().GetRemove(), p.Name) || p.Name != "" && cmd.GetSetRole().GetName() == p.Name
}

// credentials lists the keys that the caller may see. It adds the uses that this node has seen and
// not yet reported.
func (s *Server) credentials(ctx context.Context, rep *pb.QueryReply) error {
	p, name := keyring.Caller(ctx), ""
	if !access.SeesUsers(p) {
		name = p.Name
	}
	if _, err := s.learnTrust(); err != nil {
		return err
	}
	today := s.fsm.clock.today(s.cfg.boot())
	err := s.fsm.read(func(kv state.KV) { rep.Credentials = state.Credentials(kv, s.cfg.Keys.Trust(), name) })
	for _, c := range rep.Credentials {
		c.Identity = proto.CloneOf(c.Identity) // it belongs to the live key list, and a tenant's reply is edited
		if at := s.cfg.Keys.LastUse(c.Identity.Key); !at.IsZero() {
			c.UsedUnixNs = max(c.UsedUnixNs, today-int64(time.Since(at)))
		}
	}
	return err
}
