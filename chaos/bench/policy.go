// This file measures what a protection policy for many volumes costs.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
)

// Targets of a policy.
const (
	policyIdleTarget = 2 // percent of one core between runs
	policyP99Target  = 2 // a guest's p99 latency during runs, as a multiple of that without a policy
)

const (
	policyName = "bench"
	// workerLinger is a little longer than a host keeps an idle worker.
	workerLinger = 35 * time.Second
)

var policyGuest = job{name: "4k random read and write, depth 1", rw: "randrw", block: "4k", depth: 1}

// PolicyConfig configures RunPolicy. Rounds is the number of intervals that are measured, and Each
// the length of one measurement of CPU time or latency.
type PolicyConfig struct {
	Config
	Volumes int           // (1000)
	Every   time.Duration // the policy's interval (5m)
	Backups bool          // each run also makes a backup
}

// PolicyResult is what `cairn bench policy -o json` prints.
type PolicyResult struct {
	Volumes      int     `json:"volumes"`
	EverySeconds float64 `json:"everySeconds"`
	Backups      bool    `json:"backups"`
	FirstSeconds float64 `json:"firstRunsSeconds"` // until every volume had its first recovery point
	Runs         uint64  `json:"runs"`             // while the guest was measured
	Missed       uint64  `json:"missedRuns"`
	Failed       int     `json:"failedVolumes"`
	// CPU use of all hosts and metadata nodes, in percent of one core.
	IdlePercent    float64 `json:"idlePercentWithoutPolicy"`
	BetweenPercent float64 `json:"idlePercentBetweenRuns"`
	// The guest's p99 latency in each measurement.
	P99BeforeUs []float64 `json:"p99UsWithoutPolicy"`
	P99DuringUs []float64 `json:"p99UsDuringRuns"`
}

// policyProgress is the part of `cairn protect ls -o json` that the benchmark reads.
type policyProgress []struct {
	Subjects []struct {
		Runs, MissedRuns, Task uint64
		LastRun                *struct{ Failed bool }
	}
}

// RunPolicy puts many attached volumes under one policy, while a guest works on one more of them.
func RunPolicy(ctx context.Context, cfg PolicyConfig) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	cfg.Volumes, cfg.Every = cmp.Or(cfg.Volumes, 1000), cmp.Or(cfg.Every, 5*time.Minute)
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c"), Args: []string{"--store-size", "256G"}})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		b := &policyBench{cfg: cfg, guest: &volumeSide{Cluster: c, name: "guest"}, r: &PolicyResult{Volumes: cfg.Volumes, EverySeconds: cfg.Every.Seconds(), Backups: cfg.Backups}}
		if err := b.prepare(ctx); err != nil {
			return nil, err
		}
		if err := b.withoutPolicy(ctx); err != nil {
			return nil, err
		}
		if err := b.duringRuns(ctx, filepath.Join(dir, "repo")); err != nil {
			return nil, err
		}
		return b.r, b.betweenRuns(ctx)
	})
}

type policyBench struct {
	cfg   PolicyConfig
	guest *volumeSide
	r     *PolicyResult
}

// prepare attaches the volumes on all hosts in turn, and gives each some data.
func (b *policyBench) prepare(ctx context.Context) (err error) {
	c := b.guest.Cluster
	b.cfg.talk("attaching %d volumes", b.cfg.Volumes)
	for i := range b.cfg.Volumes - 1 {
		name := fmt.Sprint("v", i)
		if err := c.CreateVolume(ctx, name, 64<<20, replicas); err != nil {
			return err
		}
		uri, err := c.Attach(ctx, name, fmt.Sprint("host-", 1+i%3))
		if err != nil {
			return err
		}
		dev, err := nbdclient.Dial(ctx, uri, nil)
		if err != nil {
			return err
		}
		_, err = dev.WriteAt(slices.Repeat([]byte{byte(i) | 1}, ids.BlockSize), 0)
		if err := errors.Join(err, dev.Flush(), dev.Close()); err != nil {
			return err
		}
	}
	if err := c.CreateVolume(ctx, b.guest.name, b.cfg.SizeBytes, replicas); err != nil {
		return err
	}
	if b.guest.uri, err = c.Attach(ctx, b.guest.name, gatewayHost); err != nil {
		return err
	}
	_, err = runFio(ctx, fill, b.guest, b.cfg.SizeBytes, 0)
	return err
}

func (b *policyBench) withoutPolicy(ctx context.Context) (err error) {
	b.cfg.talk("measuring without a policy")
	if b.r.IdlePercent, err = b.idle(ctx); err != nil {
		return err
	}
	b.r.P99BeforeUs, err = b.latencies(ctx, 3*b.cfg.Each)
	return err
}

// idle returns the cluster's CPU use in percent of one core, once workers and merges have ended.
func (b *policyBench) idle(ctx context.Context) (float64, error) {
	pids, err := b.guest.Pids()
	var used [2]time.Duration
	for i, pause := range []time.Duration{workerLinger, b.cfg.Each} {
		if err = cmp.Or(err, linux.Sleep(ctx, pause)); err == nil {
			used[i], err = cpuOf(pids)
		}
	}
	return 100 * float64(used[1]-used[0]) / float64(b.cfg.Each), err
}

func (b *policyBench) latencies(ctx context.Context, total time.Duration) (p99 []float64, err error) {
	for end := time.Now().Add(total); time.Now().Before(end); {
		s, err := runFio(ctx, policyGuest, b.guest, b.cfg.SizeBytes, b.cfg.Each)
		if err != nil {
			return nil, err
		}
		p99 = append(p99, s.P99Us)
	}
	return p99, nil
}

// policyCounts sums up a policy's volumes.
type policyCounts struct {
	runs, missed           uint64
	failed, pending, going int // volumes whose last run failed, that had none yet, and whose run is under way
}

func (b *policyBench) counts(ctx context.Context) (n policyCounts, err error) {
	var all policyProgress
	if err := b.guest.Query(ctx, &all, "protect", "ls"); err != nil {
		return n, err
	}
	for _, s := range all[0].Subjects {
		n.runs, n.missed = n.runs+s.Runs, n.missed+s.MissedRuns
		if s.LastRun == nil {
			n.pending++
		} else if s.LastRun.Failed {
			n.failed++
		}
		if s.Task != 0 {
			n.going++
		}
	}
	return n, nil
}

func (b *policyBench) await(ctx context.Context, what string, ok func(policyCounts) bool) (n policyCounts, err error) {
	err = cluster.Poll(ctx, 2*time.Second, time.Hour, what, func() (_ bool, err error) {
		n, err = b.counts(ctx)
		return ok(n), err
	})
	return n, err
}

func (b *policyBench) duringRuns(ctx context.Context, repo string) error {
	set := []string{"protect", "set", policyName, "--all", "--every", b.cfg.Every.String(), "--keep", "last=1"} // so that every run also expires a snapshot
	if b.cfg.Backups {
		if _, err := b.guest.Cairn(ctx, "repo", "add", policyName, repo, "--hosts", "all", "--no-encrypt"); err != nil {
			return err
		}
		set = append(set, "--to", policyName, "--keep-backups", "last=1")
	}
	began := time.Now()
	if _, err := b.guest.Cairn(ctx, set...); err != nil {
		return err
	}
	first, err := b.await(ctx, "the first run of every volume", func(n policyCounts) bool { return n.pending == 0 })
	if err != nil {
		return err
	}
	b.r.FirstSeconds = time.Since(began).Seconds()
	total := time.Duration(b.cfg.Rounds) * b.cfg.Every
	b.cfg.talk("measuring for %v with the policy", total)
	if b.r.P99DuringUs, err = b.latencies(ctx, total); err != nil {
		return err
	}
	last, err := b.counts(ctx)
	b.r.Runs, b.r.Missed, b.r.Failed = last.runs-first.runs, last.missed, last.failed
	return err
}

// betweenRuns stretches the interval, because with many volumes some run is nearly always under way.
// The leader still examines every volume as often as for an hourly policy.
func (b *policyBench) betweenRuns(ctx context.Context) (err error) {
	b.cfg.talk("measuring between runs")
	if _, err := b.guest.Cairn(ctx, "protect", "set", policyName, "--every", "300d"); err != nil {
		return err
	}
	if _, err := b.await(ctx, "the end of all runs", func(n policyCounts) bool { return n.going == 0 }); err != nil {
		return err
	}
	b.r.BetweenPercent, err = b.idle(ctx)
	return err
}

func (r *PolicyResult) table() string {
	more, ratio := r.BetweenPercent-r.IdlePercent, median(r.P99DuringUs)/median(r.P99BeforeUs)
	what := map[bool]string{false: "snapshots", true: "snapshots and backups"}[r.Backups]
	return fmt.Sprintf(`%s of %d volumes every %g s; all had their first after %.0f s
  runs                        %d, %d missed, %d volumes failing      target none missed: %s
  CPU between runs            %.2f %% of a core more (%.2f %% to %.2f %%)   target < %d %%: %s
  guest's p99, median         %.2f × (%.0f µs to %.0f µs)            target ≤ %d ×: %s
  guest's p99, worst period   %.0f µs
`, what, r.Volumes, r.EverySeconds, r.FirstSeconds, r.Runs, r.Missed, r.Failed, met(r.Missed == 0 && r.Failed == 0 && r.Runs > 0),
		more, r.IdlePercent, r.BetweenPercent, policyIdleTarget, met(more < policyIdleTarget),
		ratio, median(r.P99BeforeUs), median(r.P99DuringUs), policyP99Target, met(ratio <= policyP99Target), slices.Max(r.P99DuringUs))
}
