// Package outage measures how outages of real processes affect a volume's clients: how long I/O
// stalls and how much data a resync sends.
//
// It repeats each kind of outage on a real cluster under a verified load, and checks the histories
// with chaos/check. It disturbs only the cluster's processes and disks, and the packets of its own network
// namespace. Throughput is left to chaos/bench.
package outage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// Config configures Run. Zero fields get the defaults in parentheses.
type Config struct {
	Bin    string    // the cairn binary
	Out    io.Writer // the result
	Talk   io.Writer // progress (none)
	JSON   bool      // the result as JSON instead of a table
	Only   []string  // names of outages (all)
	Rounds int       // rounds of each outage (its own number, below)
	Seed   uint64    // of the load (1)
}

// Row is the result of one kind of outage.
type Row struct {
	Name   string    `json:"name"`
	Rounds int       `json:"rounds"`
	What   string    `json:"what"` // meaning and unit of Each
	Each   []float64 `json:"each"`
	P50    float64   `json:"p50"`
	P95    float64   `json:"p95"`
	Max    float64   `json:"max"`
	Target string    `json:"target"`
	Met    bool      `json:"met"`
	Load   string    `json:"load"` // what the load did meanwhile
}

// kind is one kind of outage.
type kind struct {
	name   string
	about  string
	rounds int    // default number of rounds
	what   string // unit and meaning of each round's figure
	target string
	met    func(r Row) bool
	run    func(ctx context.Context, l *lab) error // adds one figure a round
}

const stallMs = "max latency, ms"

// kinds are all outages, in the order in which they are shown.
var kinds = []kind{
	{"kill", "kill -9 of a replica's process; the metadata leader survives", 100, stallMs, "p50 ≤ 25, p95 < 100, max < 500",
		func(r Row) bool { return r.P50 <= 25 && r.P95 < 100 && r.Max < 500 }, killReplica},
	{"kill-leader", "kill -9 of a replica and of the metadata leader", 20, stallMs, "max < 4000",
		func(r Row) bool { return r.Max < 4000 }, killReplicaAndLeader},
	{"stop", "SIGSTOP of a replica's process", 20, stallMs, "max < 1500",
		func(r Row) bool { return r.Max < 1500 }, stopReplica},
	{"cut", "all packets of a replica are dropped", 20, stallMs, "max < 1500",
		func(r Row) bool { return r.Max < 1500 }, cutReplica},
	{"kill-all", "kill -9 of all hosts' processes, the gateway's too", 20, "time to first I/O, ms", "max ≤ 10000",
		func(r Row) bool { return r.Max <= 10000 }, killAll},
	{"power", "all hosts die and restart with a new boot ID", 5, "time to first I/O after the last restart, ms", "max ≤ 10000",
		func(r Row) bool { return r.Max <= 10000 }, powerCut},
	{"power-one-off", "all machines lose power, and one stays off", 3, "time from the quorum until two volumes serve, ms", "max ≤ 60000",
		func(r Row) bool { return r.Max <= 60000 }, powerCutOneOff},
	{"frozen-gateway", "SIGSTOP of a gateway for 30 s while its volumes are attached elsewhere", 10, "late writes and stale reads, of 20 volumes", "0",
		func(r Row) bool { return r.Max == 0 }, frozenGateway},
	{"dead-gateway", "kill -9 of a gateway with 64 operations in flight; attached elsewhere", 200, "blocks that changed between reads", "0",
		func(r Row) bool { return r.Max == 0 }, deadGateway},
	{"rebuild", "a host is lost permanently; 1 GiB of replicas is rebuilt under load", 6, "client p99 during ÷ before the rebuild", "p50 ≤ 2",
		func(r Row) bool { return r.P50 <= 2 }, rebuild},
	{"light-rate", "1 GiB is rebuilt beside a guest with 50 IOPS, and without it", 6, "rebuild rate, with ÷ without the guest", "p50 ≥ 0.8",
		func(r Row) bool { return r.P50 >= 0.8 }, lightRebuild(lightRound.rate)},
	{"light-latency", "the same, for the guest's latency", 6, "client p99 during ÷ before the rebuild", "p50 ≤ 2",
		func(r Row) bool { return r.P50 <= 2 }, lightRebuild(lightRound.latency)},
	{twoHostsName, "two of six hosts are lost permanently; 1 GiB is down to its last replica", 3, "time until all chunks accept writes, s", "max ≤ 60",
		func(r Row) bool { return r.Max <= 60 }, twoHosts},
	{"hung-disk", "one of three disks hangs, under six workloads; the gateway's own, and another", 2 * len(hungWorkloads), stallMs, "max ≤ 2000",
		func(r Row) bool { return r.Max <= 2000 }, hungDisk},
	{"slow-sync", "one of three disks takes 250 ms for each sync", 6, "commit rate after 15 s ÷ before", "p50 ≥ 0.8",
		func(r Row) bool { return r.P50 >= 0.8 }, slowSyncs},
	{"used-disk", "a host restarts with a store on a disk that is full of old data", 4, "bytes read, used ÷ zeroed disk", "max ≤ 2",
		func(r Row) bool { return r.Max <= 2 }, usedDisk},
	{"repair", "256 MiB of a replica are corrupt", 5, "repair rate ÷ resync rate", "p50 ≥ 0.5",
		func(r Row) bool { return r.P50 >= 0.5 }, repair},
}

// needRules names the outages that inject disk faults. The hosts of the others do without that layer.
var needRules = []string{"hung-disk", "slow-sync", "used-disk"}

// Names returns each outage's name and description.
func Names() []string {
	var out []string
	for _, k := range kinds {
		out = append(out, fmt.Sprintf("%-15s %s", k.name, k.about))
	}
	return out
}

// Run measures the outages and prints the results. A missed target is part of the result, but a
// violated guarantee is an error. Nothing is left running. Call cell.Isolate first.
func Run(ctx context.Context, cfg Config) error {
	cfg.Talk = cmp.Or(cfg.Talk, io.Discard)
	cfg.Seed = cmp.Or(cfg.Seed, 1)
	chosen, err := choose(cfg.Only)
	if err != nil {
		return err
	}
	var rows []Row
	for _, k := range chosen {
		row, err := measure(ctx, cfg, k)
		if err != nil {
			return fmt.Errorf("outage %s (seed %d): %w", k.name, cfg.Seed, err)
		}
		rows = append(rows, row)
	}
	return show(cfg, rows)
}

func choose(names []string) ([]kind, error) {
	if len(names) == 0 {
		return kinds, nil
	}
	var out []kind
	for _, name := range names {
		i := slices.IndexFunc(kinds, func(k kind) bool { return k.name == name })
		if i < 0 {
			return nil, fmt.Errorf("unknown outage %q; choose from:\n  %s", name, strings.Join(Names(), "\n  "))
		}
		out = append(out, kinds[i])
	}
	return out, nil
}

// measure runs one kind of outage on a cluster of its own.
func measure(ctx context.Context, cfg Config, k kind) (row Row, err error) {
	rounds := cmp.Or(cfg.Rounds, k.rounds)
	l, err := newLab(ctx, cfg, k.name, rounds)
	if err != nil {
		return Row{}, err
	}
	defer func() { err = errors.Join(err, l.close()) }()
	if err := k.run(ctx, l); err != nil {
		return Row{}, fmt.Errorf("%w\n%s", err, l.Tail())
	}
	row = Row{Name: k.name, Rounds: len(l.figures), What: k.what, Each: l.figures, Target: k.target, Load: l.account()}
	row.P50, row.P95, row.Max = quantile(l.figures, 0.5), quantile(l.figures, 0.95), quantile(l.figures, 1)
	row.Met = k.met(row)
	return row, l.judge(ctx)
}

// quantile is the smallest value that at least the share q of v does not exceed.
func quantile(v []float64, q float64) float64 {
	if len(v) == 0 {
		return 0
	}
	s := slices.Sorted(slices.Values(v))
	at := int(q*float64(len(s))+0.999999) - 1
	return s[min(max(at, 0), len(s)-1)]
}

func show(cfg Config, rows []Row) error {
	if cfg.JSON {
		enc := json.NewEncoder(cfg.Out)
		enc.SetIndent("", "  ")
		return enc.Encode(rows)
	}
	w := tabwriter.NewWriter(cfg.Out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "OUTAGE\tROUNDS\tMEDIAN\tP95\tMAX\tMEASUREMENT\tTARGET\t\tLOAD")
	for _, r := range rows {
		verdict := "missed"
		if r.Met {
			verdict = "met"
		}
		fmt.Fprintf(w, "%s\t%d\t%.4g\t%.4g\t%.4g\t%s\t%s\t%s\t%s\n", r.Name, r.Rounds, r.P50, r.P95, r.Max, r.What, r.Target, verdict, r.Load)
	}
	return w.Flush()
}
