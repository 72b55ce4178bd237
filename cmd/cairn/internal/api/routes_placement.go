// This file defines the operations of the scheduler.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/proto/pb"
)

// PlacementPolicy is the scheduler's settings.
type PlacementPolicy clusterops.Policy

var seePlacement = []rpc{queryRPC(&pb.QueryRequest_Place{Place: &pb.PlaceQuestion{}})}

var placementOps = []op{
	get("/moves", "moves", "List the suggested moves that would bring VMs closer to their data, with their cost", seePlacement, fixedCommand[none]("place", "rebalance", "--dry-run", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]*pb.PlaceMove, error) {
			return startMoves(ctx, s, clusterops.Rebalance{DryRun: true})
		}),
	mutate(http.MethodPost, "/moves", "rebalance", "Start moves that rebalance VMs and data", []rpc{queryRPC(&pb.QueryRequest_Place{Place: &pb.PlaceQuestion{CarryOut: true}})},
		withFlags[clusterops.Rebalance]("place rebalance"), startMoves),
	get("/vms/{name}/placement", "explainPlacement", "Explain where a VM would be placed, with host scores and migration costs", seePlacement, withFlags[named]("place explain {Name} -o json"),
		func(ctx context.Context, s *admin.Session, in named) (clusterops.Explained, error) {
			ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Vm: in.Name})
			if err != nil {
				return clusterops.Explained{}, err
			}
			return clusterops.ViewExplain(in.Name, ans), nil
		}),
	get("/placement", "placement", "Show the scheduling policy", seePlacement, fixedCommand[none]("place", "policy", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (PlacementPolicy, error) {
			ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Settings: true})
			return PlacementPolicy(clusterops.ViewPolicy(ans.GetSettings())), err
		}),
	mutate(http.MethodPost, "/placement", "setPlacement", "Change the given settings of the scheduling policy", []rpc{commandRPC(&pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{}})},
		withFlags[clusterops.SetPlacement]("place policy"),
		ifAnyOption(func(ctx context.Context, s *admin.Session, in clusterops.SetPlacement) (PlacementPolicy, error) {
			p, err := clusterops.Placement(s).SetPolicy(ctx, in)
			return PlacementPolicy(p), err
		})),
}

func startMoves(ctx context.Context, s *admin.Session, in clusterops.Rebalance) ([]*pb.PlaceMove, error) {
	ans, err := clusterops.Placement(s).Rebalance(ctx, in)
	return ans.GetMoves(), err
}
