// This file defines the operations of the scheduler.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// PlacementPolicy is the scheduler's settings.
type PlacementPolicy admin.Policy

type placementChange struct {
	Policy    *string `json:"policy,omitempty" flag:"policy" typical:"true" enum:"near-data,fewest-hosts,most-headroom,even,local,min,max,balanced" doc:"how a host is chosen; the last four are other names of the first four"`
	Order     *string `json:"order,omitempty" flag:"order" enum:"first-come,shortest-first,fair,priority,fifo,sjf" doc:"order of the queue; fifo and sjf are other names of the first two"`
	Age       *uint32 `json:"ageMs,omitempty" flag:"age,ms" doc:"longest wait behind shorter jobs, for shortest-first"`
	Quantum   *uint32 `json:"quantumMs,omitempty" flag:"quantum,ms" doc:"time slice of a batch VM"`
	Delay     *int32  `json:"delayMs,omitempty" flag:"delay,ms" doc:"time that a VM waits for a host with its data; -1 for no wait"`
	Restart   *int32  `json:"restartMs,omitempty" flag:"restart-after,ms" doc:"time after which the VMs of an unreachable host restart elsewhere; -1 for never"`
	Rebalance *string `json:"rebalance,omitempty" flag:"rebalance" enum:"off,follow,data,all" doc:"what is rebalanced automatically"`
	Moves     *uint32 `json:"movesAtOnce,omitempty" flag:"moves-at-once" doc:"maximum number of concurrent VM moves"`
	Bytes     *uint64 `json:"bytesAtOnce,omitempty" flag:"bytes-at-once,size" doc:"maximum size of the chunks that move concurrently"`
	Rate      *uint64 `json:"bytesPerSecond,omitempty" flag:"rebalance-rate,size" doc:"average rate of automatic chunk moves"`
	Migration *uint64 `json:"migrationBandwidthBytes,omitempty" flag:"migration-bandwidth,size" doc:"limit for each live migration, in bytes per second; 0 for none"`
	Cool      *int64  `json:"coolAfterMs,omitempty" flag:"cool-after,ms" doc:"idle time after which a chunk may move to a slow store; -1 for never"`
	CoolAbove *uint32 `json:"coolAbovePercent,omitempty" flag:"cool-above" doc:"usage of a fast store above which idle chunks move to slow stores"`

	RebuildMin *uint64 `json:"rebuildMinBytes,omitempty" flag:"rebuild-min,size" doc:"rebuild rate that each store gets even if guests slow down, per second; 0 for the default"`
	RebuildMax *uint64 `json:"rebuildMaxBytes,omitempty" flag:"rebuild-max,size" doc:"limit for the copies from and to each store, per second; 0 for the default"`
	Compare    *uint32 `json:"comparePeriodMs,omitempty" flag:"compare-period,ms" doc:"time in which the replicas of every chunk are compared; 0 for the default"`

	Weights map[string]float64 `json:"weights,omitempty" flag:"weight" doc:"weight of each tenant in the fair order; replaces all weights"`
}

type rebalance struct {
	Dry   bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"only return the plan and its cost"`
	Data  bool   `json:"data,omitempty" flag:"data" doc:"move only data, not VMs"`
	Moves uint32 `json:"moves,omitempty" flag:"moves" doc:"maximum number of VMs to move; default 16"`
	Bytes uint64 `json:"bytes,omitempty" flag:"bytes,size" doc:"maximum amount of data in transit; default 1 GiB"`
}

var seePlacement = []rpc{queryRPC(&pb.QueryRequest_Place{Place: &pb.PlaceQuestion{}})}

var placementOps = []op{
	get("/moves", "moves", "List the suggested moves that would bring VMs closer to their data, with their cost", seePlacement, fixedCommand[none]("place", "rebalance", "--dry-run", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) ([]*pb.PlaceMove, error) {
			return startMoves(ctx, s, rebalance{Dry: true})
		}),
	mutate(http.MethodPost, "/moves", "rebalance", "Start moves that rebalance VMs and data", []rpc{queryRPC(&pb.QueryRequest_Place{Place: &pb.PlaceQuestion{CarryOut: true}})},
		withFlags[rebalance]("place rebalance"), startMoves),
	get("/vms/{name}/placement", "explainPlacement", "Explain where a VM would be placed, with host scores and migration costs", seePlacement, withFlags[named]("place explain {Name} -o json"),
		func(ctx context.Context, s *admin.Session, in named) (admin.Explained, error) {
			ans, err := s.Placement().Query(ctx, &pb.PlaceQuestion{Vm: in.Name})
			if err != nil {
				return admin.Explained{}, err
			}
			return admin.ViewExplain(in.Name, ans), nil
		}),
	get("/placement", "placement", "Show the scheduling policy", seePlacement, fixedCommand[none]("place", "policy", "-o", "json"),
		func(ctx context.Context, s *admin.Session, _ none) (PlacementPolicy, error) {
			ans, err := s.Placement().Query(ctx, &pb.PlaceQuestion{Settings: true})
			return PlacementPolicy(admin.ViewPolicy(ans.GetSettings())), err
		}),
	mutate(http.MethodPost, "/placement", "setPlacement", "Change the given settings of the scheduling policy", []rpc{commandRPC(&pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{}})},
		withFlags[placementChange]("place policy"), setPlacement),
}

func startMoves(ctx context.Context, s *admin.Session, in rebalance) ([]*pb.PlaceMove, error) {
	ans, err := s.Placement().Query(ctx, &pb.PlaceQuestion{Rebalance: true, MovesMax: in.Moves, BytesMax: in.Bytes, NoVms: in.Data, CarryOut: !in.Dry})
	return ans.GetMoves(), err
}

func setPlacement(ctx context.Context, s *admin.Session, in placementChange) (PlacementPolicy, error) {
	if !request.AnyFlag(&in) {
		return PlacementPolicy{}, errNothingToChange
	}
	ans, err := s.Placement().Query(ctx, &pb.PlaceQuestion{Settings: true})
	if err != nil {
		return PlacementPolicy{}, err
	}
	p := ans.Settings
	p.Policy, p.Order, p.Rebalance = placement.Named(valueOr(in.Policy, p.Policy)), placement.Named(valueOr(in.Order, p.Order)), valueOr(in.Rebalance, p.Rebalance)
	p.AgeMs, p.QuantumMs, p.DelayMs, p.RestartMs = msOr(in.Age, p.AgeMs), msOr(in.Quantum, p.QuantumMs), msOr(in.Delay, p.DelayMs), msOr(in.Restart, p.RestartMs)
	p.MovesAtOnce, p.BytesAtOnce, p.BytesPerSecond = valueOr(in.Moves, p.MovesAtOnce), valueOr(in.Bytes, p.BytesAtOnce), valueOr(in.Rate, p.BytesPerSecond)
	p.MigrationBandwidthBytes, p.CoolMs, p.CoolPercent = valueOr(in.Migration, p.MigrationBandwidthBytes), msOr(in.Cool, p.CoolMs), valueOr(in.CoolAbove, p.CoolPercent)
	p.RebuildMinBytes, p.RebuildMaxBytes, p.ComparePeriodMs = valueOr(in.RebuildMin, p.RebuildMinBytes), valueOr(in.RebuildMax, p.RebuildMaxBytes), msOr(in.Compare, p.ComparePeriodMs)
	for tenant, weight := range in.Weights {
		if weight <= 0 {
			return PlacementPolicy{}, status.Errorf(status.Invalid, "the weight of tenant %.63q must be above 0", tenant)
		}
	}
	if in.Weights != nil {
		p.Weights = in.Weights
	}
	return PlacementPolicy(admin.ViewPolicy(p)), s.Placement().SetPolicy(ctx, p)
}

func msOr[N int32 | uint32 | int64](given *N, otherwise int64) int64 {
	if given == nil {
		return otherwise
	}
	return int64(*given)
}
