// This file implements `cairn vm start`.

package vm

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func start(c *command.Cluster) *cobra.Command {
	var r vmops.StartVM
	var queue bool
	cmd := &cobra.Command{
		Use: "start NAME", Short: "Start a VM", Args: cobra.ExactArgs(1),
		Long: `Start a VM on the best host, or on --host. If no host has enough capacity, the VM is queued in the
order set by "cairn place policy", and starts when its turn comes.`,
		Example: "  cairn vm start web\n  cairn vm start web --host host-2\n  cairn vm start night-job --no-wait",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM, r.NoWait = args[0], r.NoWait || !queue
			return vmops.VMs(s).Start(ctx, r)
		}),
	}
	aliasFlag(command.Bind(cmd, &r), "no-queue", "no-wait")
	cmd.Flags().BoolVar(&queue, "queue", true, "wait in the queue if no host has enough capacity")
	command.Local(cmd, "the opposite of --no-wait", "queue")
	cmd.MarkFlagsMutuallyExclusive("queue", "no-queue")
	cmd.MarkFlagsMutuallyExclusive("queue", "no-wait")
	return withVM(c, cmd)
}
