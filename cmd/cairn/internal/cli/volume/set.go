// This file implements `cairn volume set` and the QoS flags.

package volume

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func volumeSet(c *command.Cluster) *cobra.Command {
	var r volumeops.UpdateVolume
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a volume's replica count, QoS limits, tags, tenant or compression", Args: cobra.ExactArgs(1),
		Long: `Change a volume's replica count, QoS limits, tags, tenant or compression.

Limits take effect within seconds, also for a running VM. Limits that you do not give are unchanged,
and 0 removes one. A reservation (--min-iops, --min-bandwidth) is enforced by throttling the other
volumes on the same host while this volume gets less than it requests. If both reservations are set,
meeting one of them is enough.

Replicas are added or removed in the background while the volume is in use. A new replica is placed
on the volume's host first.`,
		Example: "  cairn volume set db --tag tier=gold --untag old\n" +
			"  cairn volume set db --tag 'note=moved, ask anna'\n" +
			"  cairn volume set db --iops 5000 --bandwidth 200M\n" +
			"  cairn volume set db --min-iops 1000\n" +
			"  cairn volume set db --iops 0   # remove the limit\n" +
			"  cairn volume set db --replicas 3\n  cairn volume set db --compression off\n  cairn volume set db --tenant acme",
		RunE: func(cmd *cobra.Command, args []string) error {
			if cmd.Flags().Changed("replicas") && (r.Replicas < 1 || r.Replicas > 5) {
				return command.Usagef("--replicas %d: the number must be 1 to 5", r.Replicas)
			}
			if !command.AnyOption(cmd) {
				return command.Usagef("volume set: nothing to change: see `cairn volume set --help`")
			}
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				r.Name, r.WarnMissingTags = args[0], true
				return volumeops.Volumes(s).Update(ctx, r)
			})
		},
	}
	return command.Bind(cmd, &r)
}
