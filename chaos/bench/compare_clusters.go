// This file compares clusters that differ in their build or configuration.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
)

// twin is one of several clusters that differ in one respect and are measured in turn.
type twin struct {
	name   string
	bin    string   // of another build; empty: this program
	args   []string // of `cairn up`
	volume []string // of `cairn volume create`
}

// TwinsResult compares two ways to run cairn.
type TwinsResult struct {
	Own       string       `json:"own"`
	Other     string       `json:"other"`
	SizeBytes uint64       `json:"sizeBytes"`
	Replicas  int          `json:"replicas"`
	Rounds    int          `json:"rounds"`
	RunS      float64      `json:"runSeconds"`
	Jobs      []TwinResult `json:"jobs"`
}

// TwinResult is one load on both.
type TwinResult struct {
	Name      string  `json:"name"`
	Own       Figures `json:"own"`
	Other     Figures `json:"other"`
	Ratio     float64 `json:"ratio"`               // median of the per-round IOPS ratios, Own ÷ Other
	CPURatio  float64 `json:"cpuRatio"`            // likewise for server CPU per I/O
	Target    float64 `json:"target,omitempty"`    // none when absent
	CPUTarget float64 `json:"cpuTarget,omitempty"` // none when absent
	Met       bool    `json:"met"`                 // both targets
}

// releaseJobs are loads that a new build must not serve worse than an old one.
var releaseJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 0.95, cpu: 1.05},
	{name: "4k random write, depth 1", rw: "randwrite", block: "4k", depth: 1, target: 0.95, cpu: 1.05},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 0.95, cpu: 1.05},
}

// RunRelease compares this binary with another build. Both run without TLS, which old builds do not
// support.
func RunRelease(ctx context.Context, cfg Config, old string) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	b := &bench{cfg: cfg}
	return cfg.within(ctx, func(dir string) (result, error) {
		err := b.twins(ctx, dir, releaseJobs, twin{name: "this build", args: []string{"--insecure"}}, twin{name: old, bin: old})
		if err != nil {
			return nil, err
		}
		r := b.twinsResult("this build", old, releaseJobs)
		return &r, nil
	})
}

// twins starts all clusters and measures them in turn.
func (b *bench) twins(ctx context.Context, dir string, jobs []job, twins ...twin) (err error) {
	var sides []side
	defer func() {
		for _, s := range sides {
			err = errors.Join(err, s.close())
		}
	}()
	for i, t := range twins {
		s, err := startCairn(ctx, b.cfg, filepath.Join(dir, fmt.Sprintf("c%d", i)), t, b.cfg.SizeBytes)
		if err != nil {
			return fmt.Errorf("%s: %w", t.name, err)
		}
		sides = append(sides, s)
	}
	return b.rounds(ctx, sides, jobs)
}

// twinsResult compares the first two sides.
func (b *bench) twinsResult(own, other string, jobs []job) TwinsResult {
	r := TwinsResult{Own: own, Other: other, Replicas: replicas, SizeBytes: b.cfg.SizeBytes, Rounds: b.cfg.Rounds, RunS: b.cfg.Each.Seconds()}
	for _, j := range jobs {
		r.Jobs = append(r.Jobs, j.compare(b.samples[j.name][0], b.samples[j.name][1]))
	}
	return r
}

func (j job) compare(own, other []sample) TwinResult {
	x := TwinResult{Name: j.name, Own: figures(own), Other: figures(other), Ratio: ratioOf(own, other, sample.ioPerS), CPURatio: ratioOf(own, other, sample.serverCPU), Target: j.target, CPUTarget: j.cpu}
	x.Met = x.Ratio >= j.target && x.CPURatio <= cmp.Or(j.cpu, x.CPURatio)
	return x
}

func (r *TwinsResult) table() string {
	return fmt.Sprintf("%s against %s: %d replicas, same machine, %d MiB, medians of %d rounds of %g s\n\n", r.Own, r.Other, r.Replicas, r.SizeBytes>>20, r.Rounds, r.RunS) +
		columns(func(w io.Writer) {
			fmt.Fprintf(w, "%-*s\tIOPS\tp99 µs\tCPU µs\tfio µs\tratio\tCPU\t\t\n", nameWidth, "")
			for _, j := range r.Jobs {
				fmt.Fprintf(w, "%-*s\t%s\t%.2f\t%.2f\t%s: %s\t\n", nameWidth, j.Name, j.Own, j.Ratio, j.CPURatio, j.wanted(), met(j.Met))
				fmt.Fprintf(w, "%-*s\t%s\t\t\t\t\n", nameWidth, "  baseline", j.Other)
			}
		}) +
		"CPU µs: per I/O, over all server processes; ratio and CPU: relative to the baseline.\n"
}

func (r TwinResult) wanted() string {
	out := []string{fmt.Sprintf("≥ %g", r.Target)}
	if r.CPUTarget > 0 {
		out = append(out, fmt.Sprintf("CPU ≤ %g", r.CPUTarget))
	}
	return strings.Join(out, ", ")
}
