// This file runs `cairn bench store`, which compares one store with the raw disk, and formats its
// results.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// StoreConfig says how to measure one chunk store on this machine's disk.
type StoreConfig struct {
	Config
	Only       []string // names of figures to measure; none: all
	StoreBytes int64    // of the stores (4 GiB)
	Overwrites int      // multiple of the capacity that the sustained load writes (10)
	KillBytes  int64    // data in the store for the crash recovery test (10 GiB)
	Sample     string   // a file or a directory with data to compress (DefaultSample)
}

// StoreFigure is one line of `cairn bench store`.
type StoreFigure struct {
	Name   string  `json:"name"`
	Value  float64 `json:"value"`
	Unit   string  `json:"unit"`
	CPUUs  float64 `json:"cpuUs"`           // per operation, of the whole process; 0: not counted
	Bare   float64 `json:"bare,omitempty"`  // the baseline: the raw disk or an earlier state
	Ratio  float64 `json:"ratio,omitempty"` // median of the rounds' ratios
	Target string  `json:"target,omitempty"`
	Met    bool    `json:"met"`
}

// StoreResult is what `cairn bench store -o json` prints.
type StoreResult struct {
	StoreBytes int64         `json:"storeBytes"`
	Rounds     int           `json:"rounds"`
	RunS       float64       `json:"runSeconds"`
	Figures    []StoreFigure `json:"figures"`
}

// storeBench is one benchmark of a store in progress.
type storeBench struct {
	cfg StoreConfig
	dir string
	r   StoreResult
}

// storeGroups are figures that share a store.
var storeGroups = []struct {
	name string
	run  func(*storeBench, context.Context) error
}{
	{"writes", onStore((*storeBench).writes)},
	{"flushes", onStore((*storeBench).flushes)},
	{"reads", onStore((*storeBench).reads)},
	{"misses", onStore((*storeBench).misses)},
	{"sequential", onStore((*storeBench).sequential)},
	{"sustained", onStore((*storeBench).sustained)},
	{"recovery", (*storeBench).recovery},
	{"fill", (*storeBench).fillLevels},
	{"memory", (*storeBench).memory},
	{"compression", (*storeBench).compression},
}

// RunStore measures one file-backed store and the underlying raw disk in the same rounds.
func RunStore(ctx context.Context, cfg StoreConfig) error {
	cfg.StoreBytes, cfg.Overwrites, cfg.KillBytes = cmp.Or(cfg.StoreBytes, 4<<30), cmp.Or(cfg.Overwrites, 10), cmp.Or(cfg.KillBytes, 10<<30)
	cfg.Sample = cmp.Or(cfg.Sample, DefaultSample)
	if cfg.StoreBytes < 1<<30 || cfg.StoreBytes%(1<<20) != 0 {
		return errors.New("the size of the store must be at least 1 GiB, and a multiple of 1 MiB")
	}
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	var names []string
	for _, g := range storeGroups {
		names = append(names, g.name)
	}
	for _, only := range cfg.Only {
		if !slices.Contains(names, only) {
			return fmt.Errorf("unknown measurement %q; choose from %s", only, strings.Join(names, ", "))
		}
	}
	return cfg.within(ctx, func(dir string) (result, error) {
		b := &storeBench{cfg: cfg, dir: dir, r: StoreResult{StoreBytes: cfg.StoreBytes, Rounds: cfg.Rounds, RunS: cfg.Each.Seconds()}}
		for _, g := range storeGroups {
			if len(cfg.Only) > 0 && !slices.Contains(cfg.Only, g.name) {
				continue
			}
			cfg.talk("store: %s", g.name)
			if err := g.run(b, ctx); err != nil {
				return nil, fmt.Errorf("%s: %w", g.name, err)
			}
		}
		return &b.r, nil
	})
}

// onStore runs f on a new store.
func onStore(f func(*storeBench, context.Context, *openStore) error) func(*storeBench, context.Context) error {
	return func(b *storeBench, ctx context.Context) (err error) {
		o, err := b.makeStore("store", b.cfg.StoreBytes, 0)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, o.remove()) }()
		return f(b, ctx, o)
	}
}

func (b *storeBench) add(f StoreFigure) { b.r.Figures = append(b.r.Figures, f) }

// rate adds a figure with targets for minimum IOPS and maximum CPU time.
func (b *storeBench) rate(name string, runs []loadResult, least, cpuMost float64) {
	f := StoreFigure{Name: name, Unit: "/s", Value: median(pick(runs, loadResult.perS)), CPUUs: median(pick(runs, loadResult.cpuUs)), Met: true}
	if least > 0 {
		f.Target, f.Met = fmt.Sprintf("≥ %.0f", least), f.Value >= least
	}
	if cpuMost > 0 {
		f.Target, f.Met = fmt.Sprintf("%s ≤ %.0f µs", f.Target, cpuMost), f.Met && f.CPUUs <= cpuMost
	}
	b.add(f)
}

// pair is a run of the store and the raw disk's result in the same round.
type pair struct{ own, cpu, bare float64 }

// pairs runs the store and the raw disk in turn.
func (b *storeBench) pairs(own func() (pair, error), bare func() (float64, error)) (ps []pair, err error) {
	for range b.cfg.Rounds {
		p, err := own()
		if err == nil {
			p.bare, err = bare()
		}
		if err != nil {
			return nil, err
		}
		ps = append(ps, p)
	}
	return ps, nil
}

// against adds a figure whose target is a fraction of the baseline, compared pair by pair.
func (b *storeBench) against(name, unit string, ps []pair, least float64) {
	own, bare := func(p pair) float64 { return p.own }, func(p pair) float64 { return p.bare }
	f := StoreFigure{Name: name, Unit: unit, Value: median(pick(ps, own)), Bare: median(pick(ps, bare)), CPUUs: median(pick(ps, func(p pair) float64 { return p.cpu })),
		Ratio: median(pick(ps, func(p pair) float64 { return p.own / p.bare })), Target: fmt.Sprintf("≥ %.2f of baseline", least)}
	f.Met = f.Ratio >= least
	b.add(f)
}

func (r *StoreResult) table() string {
	return columns(func(w io.Writer) {
		fmt.Fprintf(w, "one store of %d MiB against the raw disk, medians of %d rounds of %v\t\n\t\n",
			r.StoreBytes>>20, r.Rounds, time.Duration(r.RunS*float64(time.Second)))
		fmt.Fprintf(w, "measurement\tvalue\tunit\tCPU µs\tbaseline\tratio\ttarget\t\t\n")
		for _, f := range r.Figures {
			verdict := ""
			if f.Target != "" {
				verdict = met(f.Met)
			}
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t%s\t\n", f.Name, figure(f.Value), f.Unit, figure(f.CPUUs), figure(f.Bare), figure(f.Ratio), f.Target, verdict)
		}
	})
}

// figure formats v with three significant digits, or as an integer from 100 up. Zero is blank.
func figure(v float64) string {
	switch {
	case v == 0:
		return ""
	case v < 10:
		return fmt.Sprintf("%.2f", v)
	case v < 100:
		return fmt.Sprintf("%.1f", v)
	}
	return fmt.Sprintf("%.0f", v)
}

func (b *storeBench) path(name string) string { return filepath.Join(b.dir, name) }
