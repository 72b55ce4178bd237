// This file implements `cairn volume resize` and `undo-shrink`.

package volume

import (
	"context"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

const shrinkWait = 10 * time.Minute // a shrink reads the part that it removes

// relativeSize is a size flag that also accepts a leading plus sign.
type relativeSize struct {
	pflag.Value
	relative bool
}

func (s *relativeSize) Set(text string) error {
	text, s.relative = strings.CutPrefix(text, "+")
	return s.Value.Set(text)
}

func volumeResize(c *command.Cluster) *cobra.Command {
	var r volumeops.ResizeVolume
	var size relativeSize
	cmd := &cobra.Command{
		Use: "resize NAME --size SIZE", Short: "Grow or shrink a volume", Args: cobra.ExactArgs(1),
		Long: `Grow or shrink a volume. --size is the new size or, with a leading +, the amount to add. A running VM
sees the new size immediately. Each run with + adds the amount again, so use an absolute size in
scripts that may repeat the command.

To shrink a volume, its gateway lowers the size, waits for requests in flight, and checks for data
beyond the new end. If it finds any, the shrink is refused and the error lists the ranges;
--discard-tail discards that data instead. Shrinking a volume that a client has open
requires --force. So does shrinking it below the size that its partition table, LVM physical
volume or file system declares.

A volume cannot shrink below the size of its snapshots. Delete your own first; --drop-snapshots
deletes those that backups, policies and rollbacks own.

During the --keep period, "cairn volume undo-shrink" restores the old size and all data.`,
		Example: "  cairn volume resize db --size 200G\n" +
			"  cairn volume resize db --size +10G\n" +
			"  cairn volume resize db --size 50G --keep 72h\n  cairn volume resize db --size 50G --discard-tail",
		RunE: c.Run(shrinkWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name, r.Relative = args[0], size.relative
			return volumeops.Volumes(s).Resize(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	flag := cmd.Flag("size")
	size.Value, flag.Value = flag.Value, &size
	return c.WithVolume(cmd, command.Arg(0))
}

func volumeUndoShrink(c *command.Cluster) *cobra.Command {
	var r volumeops.UndoShrink
	cmd := &cobra.Command{
		Use: "undo-shrink NAME", Short: "Undo a shrink, restoring the volume's size and data", Args: cobra.ExactArgs(1),
		Example: "  cairn volume undo-shrink db",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).UndoShrink(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}
