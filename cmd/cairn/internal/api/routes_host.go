// This file defines the host and store operations.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// JoinToken admits one new host, and expires after a day.
type JoinToken struct {
	Token string `json:"token"`
}

var hostOps = []op{
	get("/hosts", "hosts", "List the hosts and their stores", seeHosts, fixedCommand[none]("host", "ls", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]health.Host, error) { return s.Hosts().List(ctx) }),
	get("/hosts/{name}", "host", "Show a host with its stores, volumes and VMs", seeHosts, func(in named) []string { return []string{"host", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*admin.HostDetail, error) {
			return s.Hosts().Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/hosts/token", "hostToken", "Create a join token for a new host", []rpc{commandRPC(&pb.Command_MakeToken{MakeToken: &pb.MakeToken{}})}, fixedCommand[none]("host", "token"),
		func(ctx context.Context, s *admin.Session, _ none) (*JoinToken, error) {
			token, err := s.Hosts().CreateToken(ctx, admin.CreateHostToken{Uses: 1, Valid: admin.DefaultTokenValidity})
			return &JoinToken{token}, err
		}),
	get("/hosts/{name}/without", "withoutHost", "Show the redundancy that each volume would have left if a host failed now", seeCluster, func(in named) []string { return []string{"host", "show", in.Name, "--if-lost", "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) ([]health.Without, error) {
			return s.Hosts().IfLost(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/hosts/{name}/drain", "drainHost", "Drain a host: move its VMs and replicas to other hosts", []rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}})},
		func(in drain) []string {
			return appendIf(appendIf([]string{"host", "drain", in.Name}, in.Dry, "--dry-run"), in.AllowRestart, "--allow-restart")
		},
		func(ctx context.Context, s *admin.Session, in drain) (none, error) {
			return none{}, s.Hosts().Drain(ctx, in.Name, admin.Evacuation{AllowRestart: in.AllowRestart, DryRun: in.Dry})
		}),
	mutate(http.MethodPost, "/hosts/{name}/maintenance", "awayHost", "Put a host into maintenance: its VMs migrate, and its replicas resync afterwards", []rpc{commandRPC(&pb.Command_MaintainHost{MaintainHost: &pb.MaintainHost{}})},
		func(in maintenance) []string {
			words := appendIf([]string{"host", "maintenance", in.Name, "--for", in.For}, in.KeepVMs, "--keep-vms")
			return appendIf(appendIf(words, in.Dry, "--dry-run"), in.AllowRestart, "--allow-restart")
		},
		func(ctx context.Context, s *admin.Session, in maintenance) (none, error) {
			span, err := units.ParseSpan(in.For)
			if err != nil {
				return none{}, status.Errorf(status.Invalid, "for: %w", err)
			}
			return none{}, s.Hosts().BeginMaintenance(ctx, in.Name, span, in.KeepVMs, admin.Evacuation{AllowRestart: in.AllowRestart, DryRun: in.Dry})
		}),
	mutate(http.MethodPost, "/hosts/{name}/resume", "resumeHost", "End a host's drain or maintenance", []rpc{commandRPC(&pb.Command_SetHost{SetHost: &pb.SetHost{}})},
		func(in named) []string { return []string{"host", "resume", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Hosts().Resume(ctx, in.Name)
		}),
	mutate(http.MethodDelete, "/hosts/{name}", "removeHost", "Remove an empty host", []rpc{commandRPC(&pb.Command_RemoveHost{RemoveHost: &pb.RemoveHost{}})},
		func(in named) []string { return []string{"host", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Hosts().Remove(ctx, in.Name)
		}),
	get("/stores/{name}", "store", "Show a store: its disk, contents and last scrub", []rpc{hostRPC("ShowStore")}, func(in named) []string { return []string{"store", "show", in.Name, "-o", "json"} },
		func(ctx context.Context, s *admin.Session, in named) (*admin.StoreDetail, error) {
			return s.Stores().Show(ctx, in.Name)
		}),
	mutate(http.MethodPost, "/stores/{name}/retire", "retireStore", "Drain a store: move its replicas to other stores", []rpc{commandRPC(&pb.Command_RetireStore{RetireStore: &pb.RetireStore{}})},
		func(in retire) []string { return appendIf([]string{"store", "retire", in.Name}, in.Undo, "--undo") },
		func(ctx context.Context, s *admin.Session, in retire) (none, error) {
			return none{}, s.Stores().Retire(ctx, in.Name, in.Undo)
		}),
	mutate(http.MethodDelete, "/stores/{name}", "removeStore", "Remove a drained store from its host and from the cluster", []rpc{commandRPC(&pb.Command_RemoveStore{RemoveStore: &pb.RemoveStore{}})},
		func(in named) []string { return []string{"store", "rm", in.Name} },
		func(ctx context.Context, s *admin.Session, in named) (none, error) {
			return none{}, s.Stores().Remove(ctx, in.Name)
		}),
}
