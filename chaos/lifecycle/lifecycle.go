// Package lifecycle is a model-based test of administrative operations on a cluster of real
// daemons.
//
// It draws commands, interruptions and machine events from a seed, runs them through the command
// line, compares the cluster with a model after each step, and shrinks a failure to a short script.
// The ordering of concurrent I/O, and faults under heavy load, are left to chaos/storm.
//
// A run consists of rounds. Each round starts a new cluster from configuration files, takes about
// 200 steps, verifies all data on every replica, removes it, and waits until the space is freed.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// Name and Question describe the test in the list of scenarios.
const (
	Name     = "lifecycle"
	Question = "Does any sequence of commands, interruptions and reboots lose data or mislead the administrator?"
)

// Bounds of a run.
const (
	RoundSteps = 200
	MaxJobs    = 64
)

// Config describes a run. The run uses fixed loopback addresses, so it must take place in a cell
// (chaos/rig/cell).
type Config struct {
	Program   string        // the binary under test
	Seed      uint64        // together with a round's number, determines that round
	Steps     int           // commands and machine events, over all rounds
	AllPairs  bool          // after Steps, add rounds for the pairs of operations that have not met
	SickDisks bool          // each round has a fault of disks meet the operations; the pairs are then those of faults and operations
	Part      Part          // of the pairs, which AllPairs completes and the report counts
	Guests    bool          // every round has running VMs; otherwise a fifth of them, if QEMU is installed
	Round     int           // > 0: only this round
	Script    *Script       // not nil: these steps, instead of drawn ones
	Jobs      int           // rounds at the same time, 1 to MaxJobs
	Patience  time.Duration // timeout for anything the cluster does automatically
	Shrink    time.Duration // the time for shrinking failures
	Progress  io.Writer     // gets a line for each round; for each step, if there is only one round

	PermanentFailures bool // each round has six hosts, and loses machines or disks permanently
}

// Run plays all rounds, also after one has failed, and then shrinks the failures. An error means
// that the run could not take place; violations are in the report.
func Run(ctx context.Context, cfg Config) (_ *Report, err error) {
	if cfg.Jobs < 1 || cfg.Jobs > MaxJobs || cfg.Steps < 0 || cfg.Steps == 0 && !cfg.AllPairs {
		return nil, status.Errorf(status.Invalid, "a run needs at least 1 step, and 1 to %d jobs", MaxJobs)
	}
	if cfg.AllPairs && (cfg.Round > 0 || cfg.Script != nil) {
		return nil, status.Errorf(status.Invalid, "--all-pairs completes a long run: it cannot be combined with --round or --script")
	}
	if cfg.SickDisks && cfg.Guests {
		return nil, status.Errorf(status.Invalid, "--sick-disks cannot be combined with --guests")
	}
	if cfg.PermanentFailures && (cfg.SickDisks || cfg.Guests || cfg.AllPairs) {
		return nil, status.Errorf(status.Invalid, "--permanent-failures cannot be combined with --sick-disks, --guests or --all-pairs")
	}
	if len(cfg.rows()) == 0 {
		return nil, status.Errorf(status.Invalid, "part %s has no pairs: use fewer parts", &cfg.Part)
	}
	dir, remove, err := cell.Scratch()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, remove()) }()
	run := &run{Config: cfg, dir: dir, total: newCoverage()}
	help, _ := exec.CommandContext(ctx, cfg.Program, "volume", "export", "--help").Output() // the first round reports a program that does not run
	run.hasSafeCopies = strings.Contains(string(help), "--no-encrypt")
	help, _ = exec.CommandContext(ctx, cfg.Program, "volume", "set", "--help").Output()
	run.hasCompression = strings.Contains(string(help), "--compression")
	_, missing := platform.System{}.FindQEMU()
	if run.hasQEMU = missing == nil; cfg.Guests && missing != nil {
		return nil, missing
	}
	run.nextRelease = sync.OnceValues(func() (string, error) { return relabel(ctx, cfg.Program, dir) })
	report := &Report{Seed: cfg.Seed, Began: time.Now(), Failures: []*Failure{}}
	var jobs sync.WaitGroup
	for job := range cfg.Jobs {
		jobs.Go(func() {
			for number, steps := run.nextRound(); steps > 0 && ctx.Err() == nil; number, steps = run.nextRound() {
				if p := run.play(ctx, job, number, steps, cfg.Script); ctx.Err() == nil {
					run.record(report, p, steps)
				}
			}
		})
	}
	jobs.Wait()
	if cfg.AllPairs {
		run.coverMissingPairs(ctx, report)
	}
	report.sum(run.total, cfg, ctx.Err() != nil)
	run.shrinkAll(ctx, report.Failures)
	return report, nil
}

type run struct {
	Config
	dir            string
	hasSafeCopies  bool
	hasCompression bool
	hasQEMU        bool
	nextRelease    func() (program string, err error)
	looksFor       rule // of the failure that is being shrunk

	mu      sync.Mutex // guards the rest
	rounds  int        // begun
	claimed int        // steps that were taken, or that running rounds will take
	total   *coverage
}

// nextRound returns the number and length of the next round; 0 steps: there is none.
func (run *run) nextRound() (number, steps int) {
	run.mu.Lock()
	defer run.mu.Unlock()
	if run.rounds > 0 && (run.Round > 0 || run.Script != nil) || run.claimed >= run.Steps {
		return 0, 0
	}
	if steps = min(RoundSteps, run.Steps); run.Round > 0 {
		steps = RoundSteps
	}
	if run.PermanentFailures {
		steps = lossRoundSteps
	}
	run.rounds, run.claimed = run.rounds+1, run.claimed+steps
	return max(run.Round, run.rounds), steps
}

// played is a round that is over.
type played struct {
	number   int
	script   Script // as far as it got
	coverage *coverage
	err      error
	log      string // the steps with their results, and the ends of the daemons' logs
}

// play runs a script, or the given number of generated steps, on a new cluster. With the
// pairs of one operation, it draws little else, and ends when they have met.
func (run *run) play(ctx context.Context, job, number, steps int, script *Script, goal ...pair) *played {
	var log strings.Builder
	began, trace := time.Now(), io.Writer(&log)
	if (run.Script != nil || run.Round > 0) && run.looksFor == "" {
		trace = io.MultiWriter(&log, run.Progress)
	}
	r := &round{site: &site{program: run.Program, dir: filepath.Join(run.dir, fmt.Sprint(job)), subnet: job + 1}, patience: run.Patience, looksFor: run.looksFor, coverage: newCoverage(),
		hasQEMU: run.hasQEMU && goal == nil, alwaysGuests: run.Guests, nextRelease: run.nextRelease}
	var tracing sync.Mutex // guests and the end of a fault trace too
	r.trace = func(format string, args ...any) {
		tracing.Lock()
		defer tracing.Unlock()
		fmt.Fprintf(trace, "%s %6.2fs  %s\n", time.Now().UTC().Format("15:04:05.000"), time.Since(began).Seconds(), fmt.Sprintf(format, args...))
	}
	r.meanwhile, r.hasSafeCopies, r.hasCompression = r.tendMeanwhile, run.hasSafeCopies, run.hasCompression
	r.rebuildsSoon = run.PermanentFailures || script != nil && slices.ContainsFunc(script.Steps, losesForGood)
	r.sickDisks = run.SickDisks || r.rebuildsSoon || script != nil && slices.ContainsFunc(script.Steps, func(s Step) bool { return operationNamed(s.Op).sick })
	shape, next, wanted := run.course(r, number, goal)
	p := &played{number: number, script: Script{Shape: shape}, coverage: r.coverage}
	more := func() bool { return r.coverage.steps < steps && wanted() }
	if script != nil {
		p.script.Shape = script.Shape
		next = func() Step { return script.Steps[len(p.script.Steps)] }
		more = func() bool { return len(p.script.Steps) < len(script.Steps) }
	}
	if p.err = os.Mkdir(r.dir, 0o700); p.err == nil {
		p.err = r.begin(ctx, p.script.Shape)
	}
	for p.err == nil && more() {
		step := next()
		p.script.Steps = append(p.script.Steps, step)
		p.err = r.take(ctx, step)
	}
	if p.err == nil {
		p.err = r.end(ctx)
	}
	if p.err != nil {
		r.trace("%v", p.err)
		r.sick = nil // the cluster is shown as it is
		r.explain(ctx, &log)
	}
	p.err, p.log = errors.Join(p.err, r.close(), os.RemoveAll(r.dir)), log.String()
	return p
}

// course returns the cluster and the generator of a round, and whether that wants another step.
func (run *run) course(r *round, number int, goal []pair) (shape Shape, next func() Step, more func() bool) {
	if run.SickDisks {
		if rows := run.rows(); goal == nil {
			goal = rows[(number-1)%len(rows)]
		}
		g, shape := newSickGenerator(r, run.Seed, uint64(number), goal)
		return shape, g.next, g.more
	}
	if run.PermanentFailures {
		g, shape := newLossGenerator(r, run.Seed, uint64(number))
		return shape, g.next, func() bool { return true }
	}
	g, shape := newGenerator(r, run.Seed, uint64(number))
	if goal == nil {
		g.episode = episodeOfRound(run.Seed, uint64(number))
		if number%3 > 0 {
			g.compressAt = 10 * (1 + (number-1)%7)
		}
		return shape, g.next, func() bool { return true }
	}
	next, more = g.pursue(goal)
	return shape, next, more
}

// logLines is how much of each daemon's log is kept with a failure.
const logLines = 150

// explain logs the state of a cluster that has failed.
func (r *round) explain(ctx context.Context, w io.Writer) {
	for _, args := range [][]string{{"status"}, {"task", "ls", "--all"}, {"vm", "ls"}, {"events", "--last", "80"}} {
		if res, err := r.cairn(ctx, nil, args...); err == nil {
			fmt.Fprintf(w, "\n== cairn %s\n%s%s", res.line, res.out, res.err)
		}
	}
	fmt.Fprint(w, "\n== volumes\n")
	for _, v := range r.byAge() {
		fmt.Fprintln(w, v)
	}
	for _, d := range r.daemons() {
		fmt.Fprintf(w, "\n== %s\n%s\n", d.name, d.proc.LastLines(logLines))
	}
}

// record adds a round to the report.
func (run *run) record(report *Report, p *played, planned int) {
	run.mu.Lock()
	defer run.mu.Unlock()
	run.total.merge(p.coverage)
	run.claimed += max(p.coverage.steps, 1+planned/10) - planned // a run ends even if each round fails at once
	report.Rounds++
	if p.err == nil {
		fmt.Fprintf(run.Progress, "round %d: %d steps, passed\n", p.number, p.coverage.steps)
		return
	}
	f := &Failure{Round: p.number, Rule: string(ruleOf(p.err)), Why: p.err.Error(), Script: p.script.String(), Log: p.log, script: p.script}
	report.Failures = append(report.Failures, f)
	fmt.Fprintf(run.Progress, "round %d: failed after %d steps (%s): %s\n", p.number, p.coverage.steps, f.Rule, firstLine(f.Why))
}

// ruleOf names the rule that an error breaks, or says that the test itself could not go on.
func ruleOf(err error) rule {
	if v, ok := errors.AsType[*violation](err); ok {
		return v.rule
	}
	return trouble
}

// shrinkAll shrinks one failure after the other, while there is time.
func (run *run) shrinkAll(ctx context.Context, failures []*Failure) {
	ctx, cancel := context.WithTimeout(ctx, run.Shrink)
	defer cancel()
	for _, f := range failures {
		if f.Rule == string(trouble) || ctx.Err() != nil {
			continue
		}
		before := len(f.script.Steps)
		run.looksFor = rule(f.Rule)
		shrink(f.script.Steps, run.Jobs, func() bool { return ctx.Err() == nil }, func(candidates [][]Step) []Step {
			p := run.firstFailing(ctx, f, candidates)
			if p == nil {
				return nil
			}
			f.Why, f.Script, f.Log, f.script = p.err.Error(), p.script.String(), p.log, p.script
			return p.script.Steps
		})
		fmt.Fprintf(run.Progress, "round %d: shrunk from %d lines to %d\n", f.Round, before, len(f.script.Steps))
	}
}

// firstFailing plays candidates in parallel, and returns the first that breaks the same rule.
func (run *run) firstFailing(ctx context.Context, f *Failure, candidates [][]Step) *played {
	results := make([]*played, len(candidates))
	var jobs sync.WaitGroup
	for job, steps := range candidates {
		jobs.Go(func() { results[job] = run.play(ctx, job, f.Round, 0, &Script{f.script.Shape, steps}) })
	}
	jobs.Wait()
	for _, p := range results {
		if ctx.Err() == nil && p.err != nil && string(ruleOf(p.err)) == f.Rule {
			return p
		}
	}
	return nil
}
