// This file implements `cairn events`.

package cluster

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Events returns `cairn events`.
func Events(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r clusterops.ListEvents
	var follow bool
	cmd := out.On(&cobra.Command{
		Use: "events", Short: "Show the cluster's event log", Args: cobra.NoArgs,
		Example: "  cairn events --last 50\n  cairn events --follow -o json | jq .what",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if follow {
				return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
					return clusterops.Cluster(s).FollowEvents(ctx, r.After, func(e clusterops.Event) error { return printEvent(&out, e) })
				})
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				list, err := clusterops.Cluster(s).ListEvents(ctx, r)
				if err != nil {
					return err
				}
				l := out.List("SEQ", "TIME", "USER", "EVENT", "OUTCOME")
				for _, v := range list {
					l.Add(v, fmt.Sprint(v.Seq), v.Time, v.Author(), v.What, v.Outcome)
				}
				return l.End(nil)
			})
		},
	})
	cmd.Flags().BoolVarP(&follow, "follow", "f", false, "print new events until Ctrl-C, one per line (also with -o json)")
	return command.Local(command.Bind(cmd, &r), "GET /changes streams new events", "follow")
}

func printEvent(out *output.Flag, v clusterops.Event) error {
	if out.JSON() {
		return output.JSONLine(v)
	}
	_, err := fmt.Printf("%-6d %s  %s: %s (%s)\n", v.Seq, v.Time, output.Cell(v.Author()), output.Cell(v.What), output.Cell(v.Outcome))
	return err
}
