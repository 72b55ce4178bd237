package bench

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/sim/place"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/proto/status"
)

// Simulate returns `cairn place simulate`.
func Simulate() *cobra.Command {
	var out output.Flag
	var sizes []int
	var seed uint64
	var write, docs string
	var policies []string
	cmd := out.On(&cobra.Command{
		Use: "simulate TRACE", Short: "Replay a workload trace against the scheduler, in virtual time", Args: cobra.ExactArgs(1),
		Long: fmt.Sprintf(`Replay a workload trace against the production scheduler, in virtual time. The trace runs under
every policy, and under naive policies for comparison. The same seed gives the same placements.

TRACE is a file, "all", or a comma-separated list of synthetic traces: %v.

A comma-separated list of .json files shows the results of earlier runs (-o json) together.`, place.Names),
		Example: "  cairn place simulate churn-0.95 --hosts 1000\n  cairn place simulate mytrace.txt\n  cairn place simulate all --hosts 100,1000,10000 --docs docs",
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.HasSuffix(args[0], ".json") {
				rs, err := place.ReadResults(strings.Split(args[0], ","))
				if err != nil {
					return err
				}
				return showResults(&out, rs, docs)
			}
			if err := command.CheckOutputFile(write, `# trace `); err != nil {
				return err
			}
			traces, err := place.Traces(args[0], sizes, seed)
			if err != nil {
				return err
			}
			for _, name := range policies {
				if !slices.Contains(place.Contenders(), name) {
					return status.Errorf(status.Invalid, "--policies %s: valid policies are %s", name, strings.Join(place.Contenders(), ", "))
				}
			}
			if write != "" {
				return place.WriteTrace(write, traces[0])
			}
			rs, err := place.ReplayAll(cmd.Context(), traces, policies, func(r *place.Result) { fmt.Fprintln(os.Stderr, r) })
			if err != nil {
				return err
			}
			return showResults(&out, rs, docs)
		},
	})
	f := cmd.Flags()
	f.IntSliceVar(&sizes, "hosts", []int{100}, "number of hosts in a synthetic trace; several numbers give several runs")
	f.Uint64Var(&seed, "seed", 1, "random seed of a synthetic trace")
	f.StringSliceVar(&policies, "policies", place.Contenders(), "policies to compare; naive policies apply only to traces with VM churn")
	f.StringVar(&write, "write", "", "file to which the synthetic trace is written instead of being replayed")
	f.StringVar(&docs, "docs", "", "directory below which the table and plots are written, in placement/")
	return cmd
}

// showResults prints the results, or writes the table and plots below docs if that is set.
func showResults(o *output.Flag, rs []*place.Result, docs string) error {
	if docs != "" {
		return place.WriteDocs(docs, rs)
	}
	var rows [][]string
	for _, r := range rs {
		rows = append(rows, r.Row())
	}
	return o.Show(rs, place.Header, rows)
}
