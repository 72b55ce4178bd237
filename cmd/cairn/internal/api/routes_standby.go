// This file defines the operations on standbys.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

var standbyOps = []op{
	get("/standbys", "standbys", "List the standbys with the age of their data", seePolicies, fixedCommand[none]("standby", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Standby, error) {
			all, _, err := backupops.Standbys(s).List(ctx)
			return all, err
		}),
	mutate(http.MethodPost, "/standbys/promote", "promoteStandbys", "Make standbys writable", []rpc{commandRPC(&pb.Command_PromoteStandby{PromoteStandby: &pb.PromoteStandby{}})},
		withFlags[backupops.Promote]("standby promote {Names}"), call(backupops.Standbys, backupops.StandbyService.Promote)),
	mutate(http.MethodPost, "/standbys/demote", "demoteToStandbys", "Turn volumes and VMs into standbys", []rpc{commandRPC(&pb.Command_DemoteSubject{DemoteSubject: &pb.DemoteSubject{}})},
		withFlags[backupops.Demote]("standby demote {Names}"), call(backupops.Standbys, backupops.StandbyService.Demote)),
	mutate(http.MethodDelete, "/standbys/{name}", "removeStandby", "Delete a standby with its volumes", []rpc{commandRPC(&pb.Command_DeleteStandby{DeleteStandby: &pb.DeleteStandby{}})},
		withFlags[backupops.RemoveStandby]("standby rm {Name}"), do(backupops.Standbys, backupops.StandbyService.Remove)),
}
