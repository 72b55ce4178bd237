// This file proves a release: every suite that it needs has passed on one commit.

package main

import (
	"context"
	"errors"
	"fmt"
	"text/tabwriter"
	"time"
)

// proveRelease runs, tier by tier, the suites that have not passed on this commit. Nothing may be skipped.
func (r *runner) proveRelease(ctx context.Context) error {
	if r.suite != "" || r.run != "" {
		return errors.New("a release needs all its suites; `make test` takes SUITE and RUN")
	}
	r.strict = true
	for _, name := range r.list.Release {
		if err := r.checkSources(); err != nil {
			return fmt.Errorf("cannot prove a release: %w", err)
		}
		r.say("\nTier %s", name)
		if left := r.remaining(r.list.suitesOf(name)); len(left) > 0 && ctx.Err() == nil {
			if err := r.runAll(ctx, r.list.Tiers[name], left); err != nil && !errors.Is(err, errFailed) {
				return err
			}
		}
	}
	return r.checkRelease()
}

// checkRelease prints the results on this commit, and fails unless all that a release needs have passed.
func (r *runner) checkRelease() error {
	table, left := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0), 0
	fmt.Fprintf(table, "\nSUITE\tTIER\tRESULT ON %s\tTIME\n", r.commit)
	for _, name := range r.list.Release {
		for _, s := range r.list.suitesOf(name) {
			e := r.record.on(r.commit, s)
			if e.verdict != passed {
				left++
			}
			fmt.Fprintf(table, "%s\t%s\t%s\t%v\n", s.Name, name, e.verdict, time.Duration(e.seconds)*time.Second)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if now, err := readCommit(); err != nil {
		return fmt.Errorf("a release is made from a commit, but %w", err)
	} else if now != r.commit {
		return errors.New("the commit has changed during the run")
	}
	if left > 0 {
		return fmt.Errorf("%d of the suites that a release needs have not passed on %s: run `make test-release`; "+
			"`make dist` builds the same files without that check", left, r.commit)
	}
	r.say("\nAll suites that a release needs have passed on %s.", r.commit)
	return nil
}
