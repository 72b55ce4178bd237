// This file defines the operations on tenants.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

var setTenant = []rpc{commandRPC(&pb.Command_SetTenant{SetTenant: &pb.SetTenant{}})}

var tenantOps = []op{
	get("/tenants", "tenants", "List the tenants and their quotas", seeTenants, fixedCommand[none]("tenant", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Tenant, error) {
			return userops.Tenants(s).List(ctx)
		}),
	mutate(http.MethodPost, "/tenants", "createTenant", "Create a tenant", setTenant,
		withFlags[userops.CreateTenant]("tenant create {Name}"), do(userops.Tenants, userops.TenantService.Create)),
	mutate(http.MethodPost, "/tenants/{name}", "setTenant", "Change the given quotas and limits of a tenant, and create it if it does not exist", setTenant,
		withFlags[userops.SetTenant]("tenant set {Name}"), ifAnyOption(do(userops.Tenants, userops.TenantService.Set))),
	mutate(http.MethodDelete, "/tenants/{name}", "removeTenant", "Remove a tenant that has no volumes", []rpc{commandRPC(&pb.Command_RemoveTenant{RemoveTenant: &pb.RemoveTenant{}})},
		withFlags[userops.RemoveTenant]("tenant rm {Name}"), do(userops.Tenants, userops.TenantService.Remove)),
}
