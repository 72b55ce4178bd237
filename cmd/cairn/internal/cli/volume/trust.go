// This file implements `cairn volume trust`.

package volume

import (
	"context"
	"errors"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/proto/status"
)

func volumeTrust(c *command.Cluster) *cobra.Command {
	var force, all, header bool
	var parents []string
	cmd := &cobra.Command{
		Use: "trust NAME... | --all", Short: "Open volumes after a metadata restore, or clear a recovery warning",
		Args: func(cmd *cobra.Command, args []string) error {
			if all {
				return cobra.ExactArgs(0)(cmd, args)
			}
			return cobra.MinimumNArgs(1)(cmd, args)
		},
		Long: `Open volumes that are closed after a metadata restore. Start all hosts first.

The command recovers each volume's layers, chunks and encryption keys from the stores, so that the
volume returns the data that was last flushed. Snapshots that were taken after the backup are kept as
recovered-N. The parents of a clone are opened with it. A volume whose state cannot be determined
stays closed and unchanged.

For an open volume, the command clears the data loss warning of "cairn volume recover".

With --header, the command only makes hosts believe the encryption header that the volume's stores
have now, and the unencrypted blocks that it allows. Use it only if you know that no store was
tampered with. It takes effect at the next attach.`,
		Example: "  cairn volume trust db web\n  cairn volume trust --all",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) (err error) {
			t := &admin.Truster{Session: s, Force: force}
			if t.Parents, err = layerParents(parents, len(args)); err != nil {
				return err
			}
			return t.TrustNamed(ctx, args, header)
		}),
	}
	cmd.Flags().BoolVar(&all, "all", false, "open every volume that is closed after a metadata restore")
	cmd.Flags().BoolVar(&force, "force", false, "open a volume even if a store is unreachable or a chunk is missing, and lose the affected data")
	cmd.Flags().StringArrayVar(&parents, "parent", nil, "LAYER=PARENT, if the stores do not show whether the volume was rolled back; the error lists the choices")
	cmd.Flags().BoolVar(&header, "header", false, "accept an encryption header that does not match the metadata's record")
	for _, other := range []string{"all", "force", "parent"} {
		cmd.MarkFlagsMutuallyExclusive("header", other)
	}
	return cmd
}

// layerParents parses the values of --parent.
func layerParents(values []string, volumes int) (map[uint32]uint32, error) {
	if len(values) > 0 && volumes != 1 {
		return nil, status.Errorf(status.Invalid, "--parent names layers of one volume: name exactly one")
	}
	out := map[uint32]uint32{}
	for _, value := range values {
		a, b, _ := strings.Cut(value, "=")
		layer, lerr := strconv.ParseUint(a, 10, 32)
		parent, perr := strconv.ParseUint(b, 10, 32)
		if errors.Join(lerr, perr) != nil {
			return nil, status.Errorf(status.Invalid, "invalid --parent %q: give two layer numbers, such as 7=3", value)
		}
		out[uint32(layer)] = uint32(parent)
	}
	return out, nil
}
