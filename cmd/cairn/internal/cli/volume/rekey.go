// This file implements `cairn volume rekey`.

package volume

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func volumeRekey(c *command.Cluster) *cobra.Command {
	var r volumeops.RekeyVolume
	cmd := &cobra.Command{
		Use: "rekey NAME", Short: "Rotate a volume's encryption key, or encrypt an unencrypted volume", Args: cobra.ExactArgs(1),
		Long: `Encrypt a volume with a new key. This also works for an unencrypted volume, and the volume may be in
use. New writes use the new key, and all existing data is rewritten. Data that snapshots also
reference then takes twice the space. Snapshots are unchanged and still need their old keys, which
"cairn volume show" lists. With a VM's first disk, its seed, UEFI variables and TPM state are encrypted too.

` + command.TaskHelp + ` A rekey that was cancelled either has not begun or finishes in the background.`,
		Example: "  cairn volume rekey db\n  cairn volume rekey db --encrypt=acme   # switch to another [[key]]",
		RunE: c.Run(volumeops.ReclaimWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).Rekey(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	return c.AsTask(cmd)
}
