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
	ended     bool
	passed    int
	failed    []string
	skipped   []skip
	wall, cpu time.Duration
}

type skip struct{ what, why string }

const (
	passed = "passed"
	failed = "FAILED"
)

func (r *result) verdict() string {
	switch {
	case len(r.failed) > 0:
		return failed
	case !r.ended:
		return "not run"
	case len(r.skipped) > 0:
		return "incomplete"
	}
	return passed
}

func (r *result) logFile() string { return outputDir + "/" + r.Name + ".log" }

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
		if t.SuiteMinutes > 0 && r.wall.Minutes() > float64(t.SuiteMinutes) {
			fmt.Fprintf(out, "\n%s took more than %d minutes. If it did so on two idle cores, split it.\n", r.Name, t.SuiteMinutes)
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
