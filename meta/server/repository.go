// This file answers queries about backup repositories, and decides who gets their encrypted secrets.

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

// repositories answers a RepositoryQuery. The secrets go only to one of the repository's hosts, and
// only while it runs a task of that repository, or has just been named by one of its users.
func (s *Server) repositories(ctx context.Context, tenant string, t *term, req *pb.QueryRequest, rep *pb.QueryReply) error {
	q, now := req.GetRepositories(), linux.SinceBoot()
	host, _ := s.hostOf(ctx)
	if q.WithSecrets && req.Task != nil {
		return s.asTask(ctx, req.Task, func(kv state.KV, task *pb.Task) error {
			if task.Scope.GetRepository() != q.Name {
				return status.Errorf(status.Permission, "task %d may not use repository %s", task.Id, q.Name)
			}
			return withSecrets(kv, q.Name, task.Host, rep)
		})
	}
	var bad error
	err := s.fsm.read(func(kv state.KV) {
		if rep.Repositories, bad = state.RepositoriesFor(kv, tenant, q.Name); bad != nil || q.ForHost == "" && !q.WithSecrets {
			return
		}
		open := access.RoleOf(keyring.Caller(ctx))&access.Node != 0 // as without authentication, where hosts have no names
		switch {
		case !q.WithSecrets && host == "":
			if bad = state.CheckRepositoryHost(kv, q.Name, q.ForHost); bad == nil {
				t.LendRepository(q.Name, q.ForHost, now)
			}
		case q.WithSecrets && (open || host == q.ForHost) && t.RepositoryLent(q.Name, q.ForHost, now):
			bad = withSecrets(kv, q.Name, q.ForHost, rep)
		default:
			bad = status.Errorf(status.Permission, "no user has asked host %s to open repository %s: run the command again", q.ForHost, q.Name)
		}
	})
	return cmp.Or(err, bad)
}

func withSecrets(kv state.KV, name, host string, rep *pb.QueryReply) error {
	err := state.CheckRepositoryHost(kv, name, host)
	if err == nil {
		rep.Repositories = []*pb.Repository{state.RepositoryByName(kv, name)}
	}
	return err
}
