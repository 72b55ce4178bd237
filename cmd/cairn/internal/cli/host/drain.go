// This file implements the commands that take a host out of service or return it.

package host

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func hostDrainCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.Evacuation
	cmd := &cobra.Command{
		Use:   "drain NAME",
		Short: "Move all VMs and replicas off a host",
		Long: `Drain a host. It gets no new chunks, VMs or attachments, and all its replicas move to other hosts.

Its VMs migrate live, a few at a time (see "cairn place policy --moves-at-once"). A VM that cannot
migrate live keeps running on the host, unless you add --allow-restart. Volumes that you attached
manually stay too. The command reports how much data moves, which VMs stay, and why.

To end the drain, run "cairn host resume". For a short outage, use "cairn host maintenance"
instead, which moves no replicas.`,
		Example: "  cairn host drain host-2 --dry-run\n  cairn host drain host-2",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.Hosts(s).Drain(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		return clusterops.Hosts(s).Show(ctx, args[0])
	})
}

func hostResumeCommand(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "resume NAME", Short: "Return a host to service after a drain or maintenance", Args: cobra.ExactArgs(1),
		Annotations: command.Sets("host"),
		Example:     "  cairn host resume host-2",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return clusterops.Hosts(s).Resume(ctx, args[0])
		}),
	}
}

// banWait allows for moving the host's volumes to other hosts.
const banWait = 2 * time.Minute

func hostBanCommand(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "ban NAME", Short: "Permanently ban a compromised host and serve its volumes elsewhere", Args: cobra.ExactArgs(1),
		Annotations: command.Acts(),
		Example:     "  cairn host ban host-2",
		RunE: c.Run(banWait, func(ctx context.Context, s *admin.Session, args []string) error {
			return clusterops.Hosts(s).Ban(ctx, args[0])
		}),
	}
}

func hostRemoveCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.RemoveHost
	return command.Bind(&cobra.Command{
		Use: "rm NAME", Short: "Remove an empty host from the cluster", Args: cobra.ExactArgs(1),
		Example: "  cairn host rm host-2",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.Hosts(s).Remove(ctx, r)
		}),
	}, &r)
}

func hostMaintenanceCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.Maintenance
	cmd := &cobra.Command{
		Use:   "maintenance NAME --for DURATION",
		Short: "Put a host into maintenance mode for a limited time",
		Long: `Put a host into maintenance mode, for example for an upgrade, a reboot or a hardware repair.

Unless the host is the cluster's only one, the command is refused if the quorum would be lost, or a volume
could not be read or written, without the host's machine. Other hosts in maintenance count as down.
Even with --force, it is refused while a daemon on that machine works from a deleted file.

During maintenance, the host gets no new chunks, VMs or attachments, and its replicas are not rebuilt
elsewhere. No warning is raised if the host, or the metadata node on the same machine, is down. A
lost quorum and unavailable volumes are still critical.

The host's VMs migrate live to other hosts. The command names those that cannot, and why; they keep
running on the host, unless you add --allow-restart. With --keep-vms, all VMs stay and restart on this
host. Volumes that you attached manually stay, and the command lists them.

Maintenance ends after the time given by --for, with --end, or with "cairn host resume". To remove a
host permanently or to empty its disks, use "cairn host drain".`,
		Example: "  cairn host maintenance host-2 --dry-run\n  cairn host maintenance host-2 --for 30m\n" +
			"  cairn host maintenance host-2 --for 30m --wait 1h   # in a script that reboots one host after another\n" +
			"  cairn host show host-2   # check that its VMs have moved\n  cairn host maintenance host-2 --end",
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Name = args[0]
			return c.With(cmd.Context(), command.Wait+r.Wait.Duration(), func(ctx context.Context, s *admin.Session) error {
				return clusterops.Hosts(s).Maintain(ctx, r)
			})
		},
	}
	command.Bind(cmd, &r)
	cmd.MarkFlagsMutuallyExclusive("end", "force", "wait")
	cmd.MarkFlagsMutuallyExclusive("end", "dry-run")
	cmd.MarkFlagsMutuallyExclusive("end", "allow-restart")
	return cmd
}
