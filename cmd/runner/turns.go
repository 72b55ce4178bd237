// This file lets the suites of `make chaos` take turns, and says what they have covered.

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"
)

// takeTurns runs the suites that have waited longest. Without a length, each gets one turn.
//
// A suite that is cut short proves nothing, so none is. With a length, a suite starts only if its budget
// fits into the time that is left. The first starts in any case, or short runs would never reach the longest suites.
func (r *runner) takeTurns(ctx context.Context, suites []*suite) error {
	began, queue := r.now(), r.record.byWait(suites)
	var results []*result
	for ctx.Err() == nil {
		left := r.length - r.now().Sub(began)
		i := slices.IndexFunc(queue, func(s *suite) bool { return r.length == 0 || len(results) == 0 || s.budget() <= left })
		if i < 0 {
			break
		}
		res := &result{suite: queue[i]}
		if r.length > 0 && res.budget() > r.length {
			r.say("%s has waited longest, so it runs although its budget is %d minutes", res.Name, res.Minutes)
		}
		r.runOne(ctx, res)
		results, queue = append(results, res), slices.Delete(queue, i, i+1)
		if r.length > 0 && res.verdict() == passed {
			queue = append(queue, res.suite)
		}
	}
	return errors.Join(summarize(r.out, results, r.now().Sub(began), tier{}), r.printCoverage())
}

// shownSeeds bounds the seeds in a row of the coverage. The record has all of them.
const shownSeeds = 3

// printCoverage adds up the whole record of the suites that take turns, and lists their open failures.
func (r *runner) printCoverage() error {
	table := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(table, "\nCovered by all runs of `make chaos` in %s:\n", recordFile)
	fmt.Fprintln(table, "SUITE\tPASSED\tFAILED\tTIME\tLAST ON\tLATEST SEEDS")
	var failures []string
	for _, s := range r.list.Suites {
		if r.list.Tiers[s.Tier].Turns {
			runs := r.record.of(s)
			fmt.Fprintf(table, "%s\t%s\n", s.Name, runs.coverage())
			failures = append(failures, runs.openFailures()...)
		}
	}
	if err := table.Flush(); err != nil {
		return err
	}
	if len(failures) > 0 {
		printList(r.out, "These have failed, and have not passed since. To replay one, run:", failures)
	}
	return nil
}

// coverage returns the columns that describe the runs of one suite.
func (r record) coverage() string {
	verdicts, seconds, last := map[string]int{}, 0, "-"
	var seeds []string
	for _, e := range r {
		verdicts[e.verdict]++
		seconds, last = seconds+e.seconds, fmt.Sprintf("%s %.10s", e.commit, e.date)
		if e.seed != 0 {
			seeds = append(seeds, fmt.Sprint(e.seed))
		}
	}
	seeds = seeds[max(0, len(seeds)-shownSeeds):]
	return fmt.Sprintf("%d\t%d\t%v\t%s\t%s", verdicts[passed], verdicts[failed], time.Duration(seconds)*time.Second, last, strings.Join(seeds, " "))
}

// openFailures returns a command for each seed with which one suite has failed and has not passed since.
func (r record) openFailures() (commands []string) {
	for i, e := range r {
		superseded := func(later entry) bool { return later.seed == e.seed && later.verdict != incomplete }
		if e.verdict != failed || slices.ContainsFunc(r[i+1:], superseded) {
			continue
		}
		command := "make chaos SUITE=" + e.suite
		if e.seed != 0 {
			command += fmt.Sprint(" SEED=", e.seed)
		}
		commands = append(commands, fmt.Sprintf("%s # on %s; see %s", command, e.commit, logFile(e.suite, e.seed)))
	}
	return commands
}
