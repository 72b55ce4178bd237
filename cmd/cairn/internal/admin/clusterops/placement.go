// This file presents the scheduler's decisions and settings.

package clusterops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Explained is the output of `cairn place explain -o json`.
type Explained struct {
	_ struct{} `doc:"why a VM is placed where it is"`

	VM     string      `json:"vm" doc:"name of the VM"`
	Host   string      `json:"host" doc:"where the VM would be placed now; empty if it would wait"`
	Reason string      `json:"reason" doc:"why that host was chosen, or what the VM would wait for"`
	Scores []Score     `json:"scores" doc:"the hosts, best first"` // best first; hosts where the VM does not fit come last
	Steps  []PlaceStep `json:"steps" doc:"possible next steps of a VM that has a host, cheapest first"`
}

// Score is a host's placement score.
type Score struct {
	_ struct{} `doc:"a host's placement score"`

	Host     string             `json:"host" doc:"name of the host"`
	Refused  string             `json:"refused,omitempty" doc:"why the VM does not fit"`
	Obstacle string             `json:"obstacle,omitempty" doc:"why a running VM cannot migrate live to the host"`
	Sum      float64            `json:"sum" doc:"sum of the values times their weights"`
	Values   map[string]float64 `json:"values" doc:"value of each criterion"`
	Weights  map[string]float64 `json:"weights" doc:"weight of each criterion"`
}

// PlaceStep is a possible next step for a VM, with its cost.
type PlaceStep struct {
	_ struct{} `doc:"a possible next step for a VM"`

	Step       string  `json:"step" doc:"what would be done"`
	Host       string  `json:"host" doc:"name of the host"`
	Once       float64 `json:"onceBytes" doc:"cost of the step itself"`
	Network    float64 `json:"networkBytes" doc:"network traffic afterwards"`
	Impossible string  `json:"impossible,omitempty" doc:"why it is impossible"`
	Chosen     bool    `json:"chosen" doc:"whether the scheduler prefers it"`
}

// ViewExplain converts the scheduler's explanation to its JSON form.
func ViewExplain(vm string, ans *pb.PlaceAnswer) Explained {
	v := Explained{VM: vm, Host: ans.Host, Reason: ans.Reason, Scores: []Score{}, Steps: []PlaceStep{}}
	for _, s := range ans.Scores {
		x := Score{Host: s.Host, Refused: s.Refused, Obstacle: s.Obstacle, Sum: s.Sum, Values: map[string]float64{}, Weights: map[string]float64{}}
		for _, t := range s.Terms {
			x.Values[t.Name], x.Weights[t.Name] = t.Value, t.Weight
		}
		v.Scores = append(v.Scores, x)
	}
	for _, s := range ans.Steps {
		v.Steps = append(v.Steps, PlaceStep{Step: s.Step, Host: s.Host, Once: s.OnceBytes, Network: s.NetworkBytes, Impossible: s.Impossible, Chosen: s.Chosen})
	}
	return v
}

// Policy is the JSON form of the placement policy.
type Policy struct {
	_ struct{} `doc:"the scheduler's settings"`

	Policy    string             `json:"policy" enum:"local,min,max,balanced" doc:"how a host is chosen"`
	Order     string             `json:"order" enum:"fifo,sjf,fair,priority" doc:"order of the queue"`
	AgeMs     int64              `json:"ageMs" doc:"longest wait behind shorter jobs"`
	QuantumMs int64              `json:"quantumMs" doc:"time slice of a batch VM"`
	DelayMs   int64              `json:"delayMs" doc:"time that a VM waits for a host with its data"`
	RestartMs int64              `json:"restartMs" doc:"time after which the VMs of an unreachable host restart elsewhere; -1 for never"`
	Rebalance string             `json:"rebalance" enum:"off,follow,data,all" doc:"what is rebalanced automatically"`
	Moves     uint32             `json:"movesAtOnce" doc:"maximum number of concurrent VM moves"`
	Bytes     uint64             `json:"bytesAtOnce" doc:"maximum size of the chunks that move concurrently"`
	Rate      uint64             `json:"bytesPerSecond" doc:"average rate of automatic chunk moves"`
	CoolMs    int64              `json:"coolAfterMs" doc:"idle time after which a chunk may move to a slow store; -1 for never"`
	CoolAbove uint32             `json:"coolAbovePercent" doc:"usage of a fast store above which idle chunks move to slow stores"`
	Weights   map[string]float64 `json:"weights" doc:"weight of each tenant in the fair order"`

	MigrationBandwidth uint64 `json:"migrationBandwidthBytes" doc:"limit for each live migration, per second; 0 for none"`

	RebuildMin      uint64 `json:"rebuildMinBytes" doc:"rebuild rate that each store gets even if guests slow down, per second"`
	RebuildMax      uint64 `json:"rebuildMaxBytes" doc:"limit for the copies from and to each store, per second"`
	ComparePeriodMs int64  `json:"comparePeriodMs" doc:"time in which the replicas of every chunk are compared"`
}

// ViewPolicy converts the policy to its JSON form and fills in the defaults.
func ViewPolicy(p *pb.Placement) Policy {
	paces := state.PacesOf(p)
	return Policy{Policy: cmp.Or(p.GetPolicy(), "local"), Order: cmp.Or(p.GetOrder(), "fifo"), AgeMs: cmp.Or(p.GetAgeMs(), 3600_000), QuantumMs: cmp.Or(p.GetQuantumMs(), 60_000),
		DelayMs: cmp.Or(p.GetDelayMs(), 5000), Weights: p.GetWeights(), MigrationBandwidth: p.GetMigrationBandwidthBytes(),
		RebuildMin: paces.RebuildMinBytes, RebuildMax: paces.RebuildMaxBytes, ComparePeriodMs: paces.ComparePeriodMs,
		RestartMs: cmp.Or(p.GetRestartMs(), 30_000), Rebalance: cmp.Or(p.GetRebalance(), "off"), Moves: uint32(cmp.Or(int64(p.GetMovesAtOnce()), 4)), Bytes: state.BytesAtOnce(p),
		Rate:   cmp.Or(p.GetBytesPerSecond(), state.DefaultMoveRate),
		CoolMs: cmp.Or(p.GetCoolMs(), 3600_000), CoolAbove: uint32(cmp.Or(int64(p.GetCoolPercent()), 70))}
}

// Rows formats the policy as table rows.
func (v Policy) Rows() [][]string {
	ms := func(n int64) string { return (time.Duration(n) * time.Millisecond).String() }
	bandwidth := "unlimited"
	if v.MigrationBandwidth > 0 {
		bandwidth = ids.FormatSize(v.MigrationBandwidth) + "/s"
	}
	restart := "never"
	if v.RestartMs >= 0 {
		restart = ms(v.RestartMs)
	}
	return [][]string{{"policy", placement.InWords(v.Policy)}, {"queue order", placement.InWords(v.Order)}, {"ageing limit", ms(v.AgeMs)}, {"batch VM time slice", ms(v.QuantumMs)},
		{"wait for a local host", ms(max(v.DelayMs, 0))}, {"weights", formatWeights(v.Weights)},
		{"restart VMs of a down host after", restart}, {"automatic rebalancing", v.Rebalance}, {"rebalancing rate", ids.FormatSize(v.Rate) + "/s"},
		{"rebuild rate of a store", fmt.Sprintf("%s/s to %s/s", ids.FormatSize(v.RebuildMin), ids.FormatSize(v.RebuildMax))},
		{"compare all replicas within", ms(v.ComparePeriodMs)},
		{"move to slow stores", tieringRule(v)},
		{"bandwidth of a live migration", bandwidth},
		{"concurrent moves", fmt.Sprintf("%s, %s of chunks", units.Count(v.Moves, "VM"), ids.FormatSize(v.Bytes))}}
}

// formatWeights formats the tenants' weights as --weight takes them.
func formatWeights(weights map[string]float64) string {
	var parts []string
	for _, tenant := range slices.Sorted(maps.Keys(weights)) {
		parts = append(parts, fmt.Sprintf("%s=%g", tenant, weights[tenant]))
	}
	return cmp.Or(strings.Join(parts, ","), "equal")
}

// tieringRule describes when chunks move to slow stores.
func tieringRule(v Policy) string {
	if v.CoolMs < 0 {
		return "nothing"
	}
	return fmt.Sprintf("chunks unused for %v, from fast stores over %d %% full", time.Duration(v.CoolMs)*time.Millisecond, v.CoolAbove)
}

// SetPlacement changes the scheduler's settings. A nil field keeps its value.
type SetPlacement struct {
	request.Sets `kind:"placement"`

	Policy     *string `json:"policy,omitempty" flag:"policy" typical:"true" enum:"near-data,fewest-hosts,most-headroom,even,local,min,max,balanced" doc:"placement policy: near-data (or local), fewest-hosts (min), most-headroom (max) or even (balanced)"`
	Order      *string `json:"order,omitempty" flag:"order" enum:"first-come,shortest-first,fair,priority,fifo,sjf" doc:"queue order: first-come (or fifo), shortest-first (sjf), fair (round-robin by tenant weight) or priority"`
	Age        *uint64 `json:"ageMs,omitempty" flag:"age,ms" doc:"longest wait behind shorter jobs, for shortest-first (default 1h)"`
	Quantum    *uint64 `json:"quantumMs,omitempty" flag:"quantum,ms" doc:"time slice of a batch VM (default 1m)"`
	Delay      *int64  `json:"delayMs,omitempty" flag:"delay,ms" doc:"time that a VM waits for a host with its data, for near-data (default 5s; -1ms for no wait)"`
	Restart    *int64  `json:"restartMs,omitempty" flag:"restart-after,ms" doc:"time after which the VMs of an unreachable host restart elsewhere (default 30s, or 6.5s if its fencing agent is silent too; -1ms for never)"`
	Rebalance  *string `json:"rebalance,omitempty" flag:"rebalance" enum:"off,follow,data,all" doc:"automatic rebalancing: off; follow, which moves hot chunks to their VMs and evens out stores (default in new clusters); data, which also moves chunks between fast and slow stores; or all, which also migrates VMs"`
	Moves      *uint32 `json:"movesAtOnce,omitempty" flag:"moves-at-once" doc:"maximum number of concurrent VM moves (default 4)"`
	Bytes      *uint64 `json:"bytesAtOnce,omitempty" flag:"bytes-at-once,size,clears" shown:"0" doc:"maximum size of the chunks that move concurrently (default 1G, or more at a higher rate)"`
	Rate       *uint64 `json:"bytesPerSecond,omitempty" flag:"rebalance-rate,size,clears" shown:"0" doc:"average rate of automatic chunk moves in the cluster, in bytes per second (default 128M)"`
	Migration  *uint64 `json:"migrationBandwidthBytes,omitempty" flag:"migration-bandwidth,rate,clears" doc:"limit for each live migration, in bytes per second, such as 100M; 0 for none (default none)"`
	Cool       *int64  `json:"coolAfterMs,omitempty" flag:"cool-after,ms" doc:"idle time after which a chunk may move to a slow store (default 1h; -1ms for never)"`
	CoolAbove  *uint32 `json:"coolAbovePercent,omitempty" flag:"cool-above" doc:"usage of a fast store, in percent, above which idle chunks move to slow stores (default 70)"`
	RebuildMin *uint64 `json:"rebuildMinBytes,omitempty" flag:"rebuild-min,size,clears" shown:"0" doc:"rate of rebuilds and resyncs that each store gets even if guests slow down, in bytes per second (default 16M)"`
	RebuildMax *uint64 `json:"rebuildMaxBytes,omitempty" flag:"rebuild-max,size,clears" shown:"0" doc:"limit for the rebuilds, resyncs and moves from and to each store, in bytes per second (default 1G)"`
	Compare    *uint64 `json:"comparePeriodMs,omitempty" flag:"compare-period,ms" doc:"time in which the replicas of every chunk are compared (default 7d)"`

	Weights map[string]float64 `json:"weights,omitempty" flag:"weight,list" doc:"tenant=weight, for the fair queue order; replaces all weights"`
}

// SetPolicy changes the scheduler's settings, if r has any, and returns them.
func (s PlacementService) SetPolicy(ctx context.Context, r SetPlacement) (Policy, error) {
	ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Settings: true})
	if err != nil || !request.AnyFlag(&r) {
		return ViewPolicy(ans.GetSettings()), err
	}
	p := ans.Settings
	p.Policy, p.Order, p.Rebalance = placement.Named(admin.ValueOr(r.Policy, p.Policy)), placement.Named(admin.ValueOr(r.Order, p.Order)), admin.ValueOr(r.Rebalance, p.Rebalance)
	p.AgeMs, p.QuantumMs, p.DelayMs, p.RestartMs = msOr(r.Age, p.AgeMs), msOr(r.Quantum, p.QuantumMs), msOr(r.Delay, p.DelayMs), msOr(r.Restart, p.RestartMs)
	p.MovesAtOnce, p.BytesAtOnce, p.BytesPerSecond = admin.ValueOr(r.Moves, p.MovesAtOnce), admin.ValueOr(r.Bytes, p.BytesAtOnce), admin.ValueOr(r.Rate, p.BytesPerSecond)
	p.MigrationBandwidthBytes, p.CoolMs, p.CoolPercent = admin.ValueOr(r.Migration, p.MigrationBandwidthBytes), msOr(r.Cool, p.CoolMs), admin.ValueOr(r.CoolAbove, p.CoolPercent)
	p.RebuildMinBytes, p.RebuildMaxBytes, p.ComparePeriodMs = admin.ValueOr(r.RebuildMin, p.RebuildMinBytes), admin.ValueOr(r.RebuildMax, p.RebuildMaxBytes), msOr(r.Compare, p.ComparePeriodMs)
	for tenant, weight := range r.Weights {
		if !(weight > 0) || math.IsInf(weight, 0) {
			return Policy{}, status.Errorf(status.Invalid, "the weight of tenant %.63q must be above 0", tenant)
		}
	}
	if r.Weights != nil {
		p.Weights = r.Weights
	}
	if err := state.CheckMigrationBandwidth(p.MigrationBandwidthBytes); err != nil {
		return Policy{}, err
	}
	return ViewPolicy(p), s.Do(ctx, &pb.Command{Op: &pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{Placement: p}}})
}

func msOr[N uint64 | int64](given *N, otherwise int64) int64 {
	if given == nil {
		return otherwise
	}
	return int64(min(*given, math.MaxInt64/N(time.Millisecond)))
}

// Rebalance limits the moves of one rebalancing.
type Rebalance struct {
	request.Acts

	DryRun bool   `json:"dryRun,omitempty" flag:"dry-run" doc:"show the plan and its cost without changing anything"`
	Data   bool   `json:"data,omitempty" flag:"data" doc:"move only data, not VMs"`
	Moves  uint32 `json:"moves,omitempty" flag:"moves" doc:"maximum number of VMs to move (default 16)"`
	Bytes  uint64 `json:"bytes,omitempty" flag:"bytes,size" shown:"0" doc:"maximum amount of data in transit (default 1G)"`
}

// Rebalance plans moves of VMs and data, and starts them.
func (s PlacementService) Rebalance(ctx context.Context, r Rebalance) (*pb.PlaceAnswer, error) {
	return s.AskScheduler(ctx, &pb.PlaceQuestion{Rebalance: true, MovesMax: r.Moves, BytesMax: r.Bytes, NoVms: r.Data, CarryOut: !r.DryRun})
}

func init() { admin.ObjectKinds["placement"] = admin.ObjectKind{Read: readPlacement} }

func readPlacement(ctx context.Context, s *admin.Session, _ string) (any, error) {
	answer, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Settings: true})
	return answer.GetSettings(), err
}
