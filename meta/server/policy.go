// This file authorizes changes of policies, and answers queries about them.

package server

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// authorizePolicy reserves policies that back up the metadata for those who may back it up
// themselves.
func (s *Server) authorizePolicy(ctx context.Context, cmd *pb.Command) error {
	who := keyring.Caller(ctx)
	if cmd.GetPutPolicy() == nil && cmd.GetDeletePolicy() == nil || access.RoleOf(who)&access.Admin != 0 {
		return nil
	}
	var bad error
	err := s.fsm.read(func(kv state.KV) {
		if state.ChangesMetadataBackup(kv, cmd, access.TenantOf(who)) {
			bad = status.Errorf(status.Permission, "%s may not create, change or remove a policy that backs up the metadata: ask an administrator", who.Name)
		}
	})
	return cmp.Or(err, bad)
}

func (t *term) answerPolicies(tenant string, kv state.KV, q *pb.PolicyQuery, rep *pb.QueryReply) (err error) {
	rep.ClusterUuid = state.ClusterUUID(kv)
	rep.Policies, rep.Protections, err = t.Protection(kv, tenant, q, linux.SinceBoot())
	return err
}
