// Package place implements `cairn place`. `cairn place simulate` is implemented by package bench.
package place

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// Command returns `cairn place`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "place", Short: "Inspect and configure the scheduler, which places VMs and data"},
		placeExplain(c), placePolicy(c), placeRebalance(c))
}

func placeExplain(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "explain VM", Short: "Explain where a VM would be placed, with host scores and migration costs", Args: cobra.ExactArgs(1),
		Example: "  cairn place explain web\n  cairn place explain web -o json | jq .scores",
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Vm: args[0]})
				if err != nil {
					return err
				}
				if out.JSON() {
					return out.Show(clusterops.ViewExplain(args[0], ans), nil, nil)
				}
				output.Printf("%s", ans.Text)
				return nil
			})
		},
	})
}

func placePolicy(c *command.Cluster) *cobra.Command {
	var r clusterops.SetPlacement
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "policy", Short: "Show or set the scheduling policy", Args: cobra.NoArgs,
		Example: "  cairn place policy\n  cairn place policy --policy fewest-hosts --order shortest-first --age 30m\n  cairn place policy --order fair --weight red=2 --weight blue=1\n  cairn place policy --restart-after 1m --rebalance all --moves-at-once 2\n  cairn place policy --rebuild-min 50M --rebuild-max 400M",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				v, err := clusterops.Placement(s).SetPolicy(ctx, r)
				switch {
				case err != nil:
					return err
				case command.AnyOption(cmd):
					return out.Result(v, "")
				}
				return out.Show(v, nil, v.Rows())
			})
		},
	})
	return command.Bind(cmd, &r)
}

func placeRebalance(c *command.Cluster) *cobra.Command {
	var r clusterops.Rebalance
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "rebalance", Short: "Rebalance VMs and data within a budget", Args: cobra.NoArgs,
		Long: `Rebalance the cluster. The command moves running VMs to their data or hot chunks to their VMs,
whichever transfers fewer bytes, and evens out store usage. Where fast stores are full, it moves idle
chunks to slow stores, and it moves them back when they are used again.

A move is made only if current traffic repays it within an hour. VMs move by live migration.

The metadata leader does the same automatically, as far as "cairn place policy --rebalance" allows.`,
		Example: "  cairn place rebalance --dry-run\n  cairn place rebalance --moves 4 --bytes 512M\n  cairn place rebalance --data",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				ans, err := clusterops.Placement(s).Rebalance(ctx, r)
				if err != nil {
					return err
				}
				if out.JSON() {
					list := ans.Moves
					if list == nil {
						list = []*pb.PlaceMove{}
					}
					return out.Show(list, nil, nil)
				}
				output.Printf("%s", ans.Text)
				if !r.DryRun && len(ans.Moves) > 0 {
					command.Say("%s started; follow the progress with `cairn events`", units.Count(len(ans.Moves), "move"))
				}
				return nil
			})
		},
	})
	return command.Bind(cmd, &r)
}
