// This file prints the summary of a run.

package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"text/tabwriter"
	"time"
)

// result is the outcome of one suite.
type result struct {
	*suite
	seed      uint64 // 0 if the suite takes none
	ended     bool
	passed    int
	failed    []string
	skipped   []skip
	wall, cpu time.Duration
}

type skip struct{ what, why string }

const (
	passed     = "passed"
	failed     = "FAILED"
	incomplete = "incomplete" // a test was skipped
	notRun     = "not run"
)

func (r *result) verdict() string {
	switch {
	case len(r.failed) > 0:
		return failed
	case !r.ended:
		return notRun
	case len(r.skipped) > 0:
		return incomplete
	}
	return passed
}

func (r *result) logFile() string { return logFile(r.Name, r.seed) }

// logFile has the seed in its name, so that the log of a failure outlasts the suite's next turn.
func logFile(suite string, seed uint64) string {
	if seed != 0 {
		return fmt.Sprintf("%s/%s.%d.log", outputDir, suite, seed)
	}
	return outputDir + "/" + suite + ".log"
}

var errFailed = errors.New("some tests failed; to repeat one, run `make test RUN=NAME`")

func summarize(out io.Writer, results []*result, took time.Duration, t tier) error {
	var passes, failures, skips int
	byReason := map[string][]string{}
	for _, r := range results {
		passes, failures, skips = passes+r.passed, failures+len(r.failed), skips+len(r.skipped)
		for _, s := range r.skipped {
			byReason[s.why] = append(byReason[s.why], s.what)
		}
	}
	for _, why := range slices.Sorted(maps.Keys(byReason)) {
		printList(out, "Skipped: "+why, byReason[why])
	}
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nSUITE\tRESULT\tPASSED\tSKIPPED\tTIME\tCPU")
	for _, r := range results {
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%v\t%v\n", r.Name, r.verdict(), r.passed, len(r.skipped), r.wall.Round(time.Second), r.cpu.Round(time.Second))
	}
	if err := table.Flush(); err != nil {
		return err
	}
	for _, r := range results {
		if len(r.failed) > 0 {
			printList(out, fmt.Sprintf("Failed in %s (see %s):", r.Name, r.logFile()), r.failed)
		}
		if r.Minutes > 0 && r.wall > r.budget() {
			fmt.Fprintf(out, "\n%s took more than its budget on two idle cores, which is %d minutes.\n", r.Name, r.Minutes)
		}
	}
	fmt.Fprintf(out, "\nThe run took %v.", took.Round(time.Second))
	if t.Minutes > 0 && took.Minutes() > float64(t.Minutes) {
		fmt.Fprintf(out, " Its budget on two idle cores is %d minutes.", t.Minutes)
	}
	fmt.Fprintf(out, "\n%d passed, %d failed, %d skipped\n", passes, failures, skips)
	if failures > 0 {
		return errFailed
	}
	return nil
}

func printList(out io.Writer, title string, items []string) {
	fmt.Fprintf(out, "\n%s\n", title)
	for _, item := range items {
		fmt.Fprintf(out, "    %s\n", item)
	}
}
