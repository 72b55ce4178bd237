// This file defines the host operations.

package api

import (
	"context"
	"encoding/hex"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// JoinToken admits a new machine.
type JoinToken struct {
	_ struct{} `doc:"a token that admits a new machine"`

	Token string `json:"token" doc:"the token, which is secret"`
}

var hostOps = []op{
	get("/hosts", "hosts", "List the hosts and their stores", seeHosts, fixedCommand[none]("host", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Host, error) {
			return clusterops.Hosts(s).List(ctx)
		}),
	get("/hosts/{name}", "host", "Show a host with its stores, volumes and VMs", seeHosts, func(in named) []string { return []string{"host", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*clusterops.HostDetail, error) {
			return clusterops.Hosts(s).Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/hosts/token", "hostToken", "Create a join token for a new host", makeToken,
		withFlags[clusterops.CreateHostToken]("host token"),
		func(ctx context.Context, s *admin.Session, in clusterops.CreateHostToken) (*JoinToken, error) {
			token, err := clusterops.Hosts(s).CreateToken(ctx, in)
			return &JoinToken{Token: token}, err
		}),
	get("/hosts/{name}/without", "withoutHost", "Show the redundancy that each volume would have left if a host failed now", seeCluster, func(in named) []string { return []string{"host", "show", in.Name, "--if-lost", "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) ([]health.Without, error) {
			return clusterops.Hosts(s).IfLost(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/hosts/{name}/drain", "drainHost", "Drain a host: move its VMs and replicas to other hosts", []rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}})},
		withFlags[clusterops.Evacuation]("host drain {Name}"), do(clusterops.Hosts, clusterops.HostService.Drain)),
	mutate(http.MethodPost, "/hosts/{name}/maintenance", "awayHost", "Put a host into maintenance: its VMs migrate, and its replicas resync afterwards", []rpc{commandRPC(&pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{}})},
		withFlags[clusterops.Maintenance]("host maintenance {Name}"), do(clusterops.Hosts, clusterops.HostService.Maintain)),
	mutate(http.MethodPost, "/hosts/{name}/resume", "resumeHost", "End a host's drain or maintenance", []rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}})},
		withFlags[named]("host resume {Name}"), byName(clusterops.Hosts, clusterops.HostService.Resume)),
	mutate(http.MethodDelete, "/hosts/{name}", "removeHost", "Remove an empty host", []rpc{commandRPC(&pb.Command_RemoveHost{RemoveHost: &pb.RemoveHost{}})},
		withFlags[clusterops.RemoveHost]("host rm {Name}"), do(clusterops.Hosts, clusterops.HostService.Remove)),
	mutate(http.MethodPost, "/hosts/{name}/ban", "banHost", "Permanently ban a compromised host, and serve its volumes elsewhere", changeTrust,
		withFlags[named]("host ban {Name}"), byName(clusterops.Hosts, clusterops.HostService.Ban)),
	mutate(http.MethodDelete, "/host-tokens/{name}", "revokeHostToken", "Revoke a join token by its ID from the event log, or all tokens", []rpc{commandRPC(&pb.Command_RevokeToken{RevokeToken: &pb.RevokeToken{}})},
		func(in named) []string { return []string{"host", "token", "--revoke", shownToken(in.Name)} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			if shownToken(in.Name) != in.Name {
				return none{}, status.Errorf(status.Invalid, "give the ID of the token from the event log, or all: a path must not contain the token itself")
			}
			return none{}, clusterops.Hosts(s).RevokeToken(ctx, in.Name)
		}),
	get("/witnesses", "witnesses", "List the hosts that vote on VM failover", seeCluster, fixedCommand[none]("host", "witnesses", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]clusterops.Witness, error) {
			return clusterops.Hosts(s).Witnesses(ctx)
		}),
	mutate(http.MethodPost, "/witnesses/lost", "loseWitnesses", "Declare witnesses permanently off, so that the others continue without them",
		[]rpc{commandRPC(&pb.Command_LoseWitnesses{LoseWitnesses: &pb.LoseWitnesses{}})},
		withFlags[clusterops.LoseWitnesses]("host witnesses"), do(clusterops.Hosts, clusterops.HostService.LoseWitnesses)),
}

// shownToken returns name, unless it may be a join token rather than the ID of one.
func shownToken(name string) string {
	if _, err := hex.DecodeString(name); err != nil && name != "all" {
		return "ID"
	}
	return name
}
