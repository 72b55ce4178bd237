// This file implements `cairn store grow`.

package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func storeGrowCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.GrowStore
	var out output.Flag
	cmd := &cobra.Command{
		Use: "grow STORE|PATH", Short: "Grow a store", Args: cobra.ExactArgs(1),
		Long: `Grow a store to fill an enlarged device, or extend its file to --size. A preallocated file stays
preallocated. The store keeps serving meanwhile.

Give the store's ID, or its path on this machine. A path also works while the host is stopped.

No data is moved. After a crash, the store has either its old or its new size.`,
		Example: "  cairn store grow 63978029 --size 4T\n  cairn store grow /dev/vg0/cairn",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Name = args[0]
			g, err := grow(cmd.Context(), c, r)
			if err != nil {
				return err
			}
			return out.Result(g, fmt.Sprintf("store %s: %s -> %s", g.Path, ids.FormatSize(g.From), ids.FormatSize(g.To)))
		},
	}
	command.Bind(cmd, &r)
	return out.On(cmd)
}

// grow grows a closed store of this machine itself, and has any other grown by its host.
func grow(ctx context.Context, c *command.Cluster, r clusterops.GrowStore) (g *clusterops.GrownStore, err error) {
	if _, err := os.Stat(r.Name); err == nil || strings.Trim(strings.ToLower(r.Name), "0123456789abcdef") != "" {
		before, after, err := growStore(r.Name, int64(r.SizeBytes))
		if status.Of(err) != status.Held {
			return &clusterops.GrownStore{Path: r.Name, From: uint64(before), To: uint64(after)}, err
		}
		found, probeErr := mount.Probe(r.Name)
		if probeErr != nil || found.Content != mount.OneStore {
			return nil, errors.Join(err, probeErr)
		}
		r.Name = found.Label.ID.String()
	}
	err = c.With(ctx, command.Long, func(ctx context.Context, s *admin.Session) (err error) {
		g, err = clusterops.Stores(s).Grow(ctx, r)
		return err
	})
	return g, err
}

// growStore extends a store's file to size, or takes a device's current size, and grows the store
// to match.
func growStore(path string, size int64) (before, after int64, err error) {
	st, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) {
		return 0, 0, status.Errorf(status.NotFound, "there is no file or device %s", path)
	}
	if err != nil {
		return 0, 0, err
	}
	d, err := disk.Open(path)
	if err != nil {
		return 0, 0, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	switch {
	case d.Device() && size > 0:
		return 0, 0, command.Usagef("a store on a device grows to the device's size; omit --size")
	case !d.Device() && size == 0:
		return 0, 0, command.Usagef("give the new size of the file with --size")
	}
	if err := store.Growable(d, max(size, d.Size())); err != nil {
		if status.Of(err) == status.Invalid && !d.Device() && size < d.Size() {
			err = status.Errorf(status.Invalid, "%s has %s, and a store cannot shrink: replace it with a smaller one instead", path, ids.FormatSize(uint64(d.Size())))
		}
		return 0, 0, err
	}
	if !d.Device() && size > d.Size() {
		reserved := st.Sys().(*syscall.Stat_t).Blocks*512 >= d.Size()
		if err := d.Extend(size, reserved); err != nil {
			return 0, 0, err
		}
	}
	return store.Grow(d)
}
