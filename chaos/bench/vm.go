// This file lists, runs and reports the measurements of `cairn bench vm`.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/proto/status"
)

// VMConfig says which figures of VMs to measure.
type VMConfig struct {
	Config          // Rounds 0: as many as each figure asks for
	Only   []string // names of figures; none: all
	Image  guest.Image
}

// vmFigure is one measurement of VM behaviour, with its target.
type vmFigure struct {
	name, what string
	unit       string
	rounds     int
	most       float64 // limit for every round; 0: the round only has to succeed
	run        func(ctx context.Context, l *vmLab) error
}

// vmFigures lists all measurements, fastest first.
var vmFigures = []vmFigure{
	{name: "migration", what: "network downtime during live migration", unit: "s", most: 1, rounds: 10, run: silences},
	{name: "pause", what: "difference between measured and reported downtime", unit: "ms", most: 100, rounds: 10, run: reportedPauses},
	{name: "lost", what: "VM failover after a host dies", unit: "s", most: 15, rounds: 50, run: lostHosts},
	{name: "lost-leader", what: "VM failover after a host and the metadata leader die", unit: "s", most: 15, rounds: 50, run: lostLeaders},
	{name: "twice", what: "VM failover after a host hangs, without split brain", unit: "s", rounds: 100, run: hungHosts},
}

// VMFigures returns the list of measurements for the help text.
func VMFigures() string {
	return columnsLeft(func(w io.Writer) {
		for _, f := range vmFigures {
			fmt.Fprintf(w, "  %s\t%s %s\n", f.name, f.what, f.wanted())
		}
	})
}

func (f *vmFigure) wanted() string {
	if f.most > 0 {
		return fmt.Sprintf("≤ %g %s", f.most, f.unit)
	}
	return "always"
}

// VMFigure is one figure as `cairn bench vm -o json` shows it.
type VMFigure struct {
	Name   string    `json:"name"`
	What   string    `json:"what"`
	Wanted string    `json:"wanted"`
	Unit   string    `json:"unit"`
	Rounds int       `json:"rounds"`          // requested
	Each   []float64 `json:"each"`            // of the rounds that completed
	Wrong  []string  `json:"wrong,omitempty"` // errors of the other rounds
	Median float64   `json:"median"`
	Worst  float64   `json:"worst"`
	Met    bool      `json:"met"`
}

// VMResult is what `cairn bench vm -o json` prints.
type VMResult struct {
	Accel   string     `json:"accelerator"` // of the guests
	Figures []VMFigure `json:"figures"`
}

// RunVM measures a cluster of real processes with real guests. It must run in its own network
// namespace, in which it creates a bridge.
func RunVM(ctx context.Context, cfg VMConfig) error {
	cfg.Talk = cmp.Or(cfg.Talk, io.Discard)
	todo, err := chosen(cfg.Only)
	if err == nil {
		err = makeLAN()
	}
	if err != nil {
		return err
	}
	r := &VMResult{}
	for _, f := range todo {
		out, accel, err := cfg.measure(ctx, f)
		if ctx.Err() != nil {
			return fmt.Errorf("the benchmark was interrupted: %w", ctx.Err())
		}
		if err != nil {
			return fmt.Errorf("%s: %w", f.name, err)
		}
		r.Figures, r.Accel = append(r.Figures, out), cmp.Or(accel, r.Accel)
	}
	return cfg.show(r)
}

func chosen(names []string) (out []vmFigure, err error) {
	for _, f := range vmFigures {
		if len(names) == 0 || slices.Contains(names, f.name) {
			out = append(out, f)
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(out, func(f vmFigure) bool { return f.name == name }) {
			return nil, status.Errorf(status.Invalid, "unknown VM measurement %q; `cairn bench vm --help` lists them", name)
		}
	}
	return out, nil
}

// measure takes one measurement on a new cluster.
func (c *VMConfig) measure(ctx context.Context, f vmFigure) (out VMFigure, accel string, err error) {
	out = VMFigure{Name: f.name, What: f.what, Wanted: f.wanted(), Unit: f.unit, Rounds: cmp.Or(c.Rounds, f.rounds), Each: []float64{}}
	c.talk("%s: %s", f.name, f.what)
	l, err := startVMs(ctx, c, &out)
	if err != nil {
		return out, "", err
	}
	l.most = f.most
	err = errors.Join(f.run(ctx, l), l.close())
	out.judge(f)
	return out, l.accel, err
}

// judge sets Met. A limit applies to every round.
func (v *VMFigure) judge(f vmFigure) {
	v.Met = len(v.Each) == v.Rounds
	if len(v.Each) == 0 {
		return
	}
	v.Median, v.Worst = median(v.Each), slices.Max(v.Each)
	if f.most > 0 {
		v.Met = v.Met && v.Worst <= f.most
	}
}

func (r *VMResult) table() string {
	var wrong strings.Builder
	text := columnsLeft(func(w io.Writer) {
		fmt.Fprintf(w, "MEASUREMENT\tTARGET\tROUNDS\tMEDIAN (WORST)\t\n")
		for _, f := range r.Figures {
			fmt.Fprintf(w, "%s: %s\t%s\t%d of %d\t%.3g (%.3g) %s\t%s\n", f.Name, f.What, f.Wanted, len(f.Each), f.Rounds, f.Median, f.Worst, f.Unit, met(f.Met))
			for _, what := range f.Wrong {
				fmt.Fprintf(&wrong, "%s, %s\n", f.Name, what)
			}
		}
	})
	return fmt.Sprintf("guests run with %s\n\n%s%s", cmp.Or(r.Accel, "an unknown accelerator"), text, wrong.String())
}

// columnsLeft is like columns, but left-aligned.
func columnsLeft(write func(w io.Writer)) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	write(w)
	_ = w.Flush() // a strings.Builder cannot fail
	return b.String()
}
