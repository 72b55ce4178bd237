// This file defines the operations on standbys.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
)

type removeStandby struct {
	named
	Force bool `json:"-" query:"force" doc:"also if it still holds this cluster's own data"`
}

var standbyOps = []op{
	get("/standbys", "standbys", "List the standbys with the age of their data", seePolicies, fixedCommand[none]("standby", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Standby, error) {
			all, _, err := s.Standbys().List(ctx)
			return all, err
		}),
	mutate(http.MethodPost, "/standbys/promote", "promoteStandbys", "Make standbys writable", []rpc{commandRPC(&pb.Command_PromoteStandby{PromoteStandby: &pb.PromoteStandby{}})},
		func(in admin.Promote) []string { return standbyLine("promote", in.Names, in.All, in.Force) },
		func(ctx context.Context, s *admin.Session, in admin.Promote) ([]health.Standby, error) {
			return s.Standbys().Promote(ctx, in)
		}),
	mutate(http.MethodPost, "/standbys/demote", "demoteToStandbys", "Turn volumes and VMs into standbys", []rpc{commandRPC(&pb.Command_DemoteSubject{DemoteSubject: &pb.DemoteSubject{}})},
		func(in admin.Demote) []string {
			return appendIf(appendIf(standbyLine("demote", in.Names, in.All, in.Force), in.To != "", "--to", in.To), in.Repository != "", "--repo", in.Repository)
		},
		func(ctx context.Context, s *admin.Session, in admin.Demote) ([]health.Standby, error) {
			return s.Standbys().Demote(ctx, in)
		}),
	mutate(http.MethodDelete, "/standbys/{name}", "removeStandby", "Delete a standby with its volumes", []rpc{commandRPC(&pb.Command_DeleteStandby{DeleteStandby: &pb.DeleteStandby{}})},
		func(in removeStandby) []string { return standbyLine("rm", []string{in.Name}, false, in.Force) },
		func(ctx context.Context, s *admin.Session, in removeStandby) (none, error) {
			return none{}, s.Standbys().Remove(ctx, in.Name, in.Force)
		}),
}

func standbyLine(verb string, names []string, all, force bool) []string {
	return appendIf(appendIf(append([]string{"standby", verb}, names...), all, "--all"), force, "--force")
}
