// This file implements `cairn events`.

package cluster

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Events returns `cairn events`.
func Events(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var after uint64
	var last int
	var follow bool
	cmd := out.On(&cobra.Command{
		Use: "events", Short: "Show the cluster's event log", Args: cobra.NoArgs,
		Example: "  cairn events --last 50\n  cairn events --follow -o json | jq .what",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if follow {
				return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
					return s.Cluster().FollowEvents(ctx, after, func(e admin.Event) error { return printEvent(&out, e) })
				})
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				list, err := s.Cluster().LastEvents(ctx, after, uint64(max(last, 0)))
				if err != nil {
					return err
				}
				l := out.List("SEQ", "TIME", "USER", "EVENT", "OUTCOME")
				for _, e := range list {
					v := admin.ViewEvent(e)
					l.Add(v, fmt.Sprint(v.Seq), v.Time, v.Who, v.What, v.Outcome)
				}
				return l.End(nil)
			})
		},
	})
	cmd.Flags().Uint64Var(&after, "after", 0, "sequence number after which to start")
	cmd.Flags().IntVarP(&last, "last", "n", 0, "number of most recent events to show (default: all that the log keeps)")
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "print new events until Ctrl-C, one per line (also with -o json)")
	return cmd
}

func printEvent(out *output.Flag, v admin.Event) error {
	if out.JSON() {
		return output.JSONLine(v)
	}
	_, err := fmt.Printf("%-6d %s  %s: %s (%s)\n", v.Seq, v.Time, output.Cell(v.Who), output.Cell(v.What), output.Cell(v.Outcome))
	return err
}
