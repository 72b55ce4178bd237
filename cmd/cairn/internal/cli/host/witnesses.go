// This file implements `cairn host witnesses`.

package host

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func hostWitnessesCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.LoseWitnesses
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "witnesses", Short: "List the witness hosts that vote on VM failover", Args: cobra.NoArgs,
		Long: `List the witnesses: the hosts whose fencing agents, in addition to the metadata nodes, renew the
leases that let other hosts' VMs run. A witness that is down for 5 minutes is replaced automatically,
as long as a majority of the witnesses is reachable.

While a majority is down, the VMs of a failed host are not restarted elsewhere. If those witnesses are
permanently off, declare that with --lost, and the others continue without them.

Use --lost only for machines that are powered off. A witness that is merely partitioned can still
renew a lease, and a VM could then run twice.`,
		Example: "  cairn host witnesses\n  cairn host witnesses --lost host-2,host-3",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if len(r.Hosts) > 0 {
				if err := clusterops.Hosts(s).LoseWitnesses(ctx, r); err != nil || !out.JSON() {
					return err
				}
			}
			all, err := clusterops.Hosts(s).Witnesses(ctx)
			if err != nil {
				return err
			}
			l := out.List("HOST", "STATE")
			for _, w := range all {
				is := "away"
				if w.Heard {
					is = "answers"
				}
				if w.Goes {
					is += ", is being replaced"
				}
				l.Add(w, w.Host, is)
			}
			return l.End(nil)
		}),
	})
	return command.Bind(cmd, &r)
}
