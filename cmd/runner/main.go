// Command runner runs the test suites that .ci/suites.toml lists. It continues after a failure, never
// retries a test, ends with a summary, and records which suite passed on which commit.
//
//	runner [-suite GLOB] [-run PATTERN] TIER   run a tier, or only some suites or tests
//	runner [-for DURATION] [-seed N] TIER      the same, for a tier whose suites take turns
//	runner release                             run what a release needs and has not passed on this commit
//	runner status                              show the record; fail unless this commit can be released
//
// It runs in the repository's root. Installing what a suite needs is left to .ci/provide.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
	"time"
)

// The runner's files, relative to the repository's root.
const (
	listFile    = ".ci/suites.toml"
	provideFile = ".ci/provide"
	outputDir   = ".cache/test"
	recordFile  = outputDir + "/results.tsv"
)

type options struct {
	suite, run string
	length     time.Duration // of a run in which suites take turns; 0 gives each one turn
	seed       uint64        // 0 draws a new one for each suite
	strict     bool          // a skipped test fails its suite
	isolate    bool          // each package's tests get their own network namespace
	tuned      string        // a variable of the caller that may change what the tests do
	now        func() time.Time
}

func main() {
	o := options{strict: !slices.Contains([]string{"", "0", "false"}, os.Getenv("CI")), tuned: tuningVariable(os.Environ()),
		isolate: exec.Command("unshare", "--net", "true").Run() == nil, now: time.Now}
	flag.StringVar(&o.suite, "suite", "", "run only the suites, of any tier, whose names match this `glob`")
	flag.StringVar(&o.run, "run", "", "run only the tests, of any tier, that match this `pattern` of go test")
	flag.DurationVar(&o.length, "for", 0, "let the suites take turns for this `duration`, instead of running each once")
	flag.Uint64Var(&o.seed, "seed", 0, "use this `number` instead of drawing new seeds")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	err := command(ctx, os.Stdout, flag.Arg(0), o)
	if stop(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func command(ctx context.Context, out io.Writer, name string, o options) (err error) {
	r := &runner{options: o, out: out}
	if r.list, err = readList(); err != nil {
		return err
	}
	if r.record, err = readRecord(); err != nil {
		return err
	}
	if err := os.MkdirAll(outputDir, 0o755); err != nil {
		return err
	}
	r.commit, r.noCommit = readCommit() // without one, suites run but prove nothing
	switch {
	case o.length != 0 && !r.list.Tiers[name].Turns:
		return errors.New("only `make chaos` runs for a given time")
	case name == "status":
		return errors.Join(r.printCoverage(), r.checkRelease())
	case name == "release":
		err = r.proveRelease(ctx)
	default:
		err = r.runTier(ctx, name)
	}
	return errors.Join(err, context.Cause(ctx))
}

func (r *runner) runTier(ctx context.Context, name string) error {
	suites, err := r.list.choose(name, r.options)
	if err != nil {
		return err
	}
	t := r.list.Tiers[name]
	if t.Turns {
		return r.takeTurns(ctx, suites)
	}
	if t.Resume && r.suite == "" && r.run == "" {
		suites = r.record.byWait(r.remaining(suites))
	}
	return r.runAll(ctx, t, suites)
}
