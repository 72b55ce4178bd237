// This file implements `cairn host set-address`.

package host

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/join"
)

func hostSetAddressCommand() *cobra.Command {
	var nodes []string
	var dir string
	cmd := &cobra.Command{
		Use:         "set-address ADDRESS",
		Short:       "Move this machine's host and metadata node to another address",
		Annotations: command.Acts(),
		Long: `Move this machine's host and metadata node, or the one that it has, to another address. Run the
command as root on that machine, preferably while it has both addresses. It also moves the package's
single-machine cluster off 127.0.0.1, so that other machines can join.

The command changes the files in /etc/cairn, restarts the running daemons in turn and waits until
the cluster uses the new address. Volumes stay attached, VMs keep running, and the other machines
need no change. If the command is interrupted, run it again.`,
		Example: "  cairn host set-address 10.0.0.13",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			m := &join.Machine{ConfigDir: dir, Say: command.Say}
			if dir == "" {
				if m, err = join.ThisMachine(command.Say); err != nil {
					return err
				}
			}
			return m.SetAddress(cmd.Context(), args[0], nodes)
		},
	}
	cmd.Flags().StringSliceVar(&nodes, "nodes", nil, "host:port of the metadata nodes, if this machine knows none of their current addresses")
	cmd.Flags().StringVar(&dir, "config-dir", "", "change host.toml and meta.toml in this directory, and leave the restarts to you")
	return command.WithResult(cmd, func(_ context.Context, args []string) (any, error) {
		return map[string]string{"address": args[0]}, nil
	})
}
