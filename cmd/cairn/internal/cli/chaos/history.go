// This file implements `cairn chaos recheck`.

package chaos

import (
	"fmt"
	"regexp"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func chaosRecheckCommand() *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "recheck FILE", Short: "Check a saved I/O history again", Args: cobra.ExactArgs(1),
		Long: `Check whether a single correct disk could have produced the history that a failed "cairn chaos run"
or "cairn chaos check" has saved. A history has no power cuts, so any write that was lost in one
counts as a violation. A consistent history does not clear a run that another check has failed.`,
		Example: "  cairn chaos recheck cairn-chaos.json",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := refuseReport(args[0]); err != nil {
				return err
			}
			h, err := check.LoadHistory(args[0])
			if err != nil {
				return err
			}
			ops := h.Ops()
			if !slices.ContainsFunc(ops, func(op check.Op) bool { return op.ReturnNs > 0 }) {
				return status.Errorf(status.Invalid, "%s has no completed operations: name the file that --out has written", ids.ShellWord(args[0]))
			}
			if err := check.Linearizable(cmd.Context(), h); err != nil {
				return err
			}
			return out.Result(map[string]int{"operations": len(ops)}, fmt.Sprintf("the history of %d operations is consistent", len(ops)))
		},
	})
}

// refuseReport tells a user who has passed the JSON report of a run how to repeat that run.
func refuseReport(file string) error {
	if head, _ := linux.ReadStart(file, 256); !regexp.MustCompile("^" + reportStart).Match(head) { // the caller reports an error
		return nil
	}
	r, err := report.Read(file)
	if err != nil {
		return err
	}
	return status.Errorf(status.Invalid, "%s is the report of a run, which gives this command to repeat it: %q", ids.ShellWord(file), r.Replay)
}
