// This file implements `cairn store rescue`.

package store

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// shownRanges is how many ranges of each kind are printed without -o json.
const shownRanges = 20

func storeRescueCommand() *cobra.Command {
	var out output.Flag
	var to volumeops.ExportImage
	var stores, keys, services []string
	cmd := out.On(&cobra.Command{
		Use: "rescue [VOLUME[@SNAPSHOT] FILE]", Short: "List or export the volumes of stopped stores, without a cluster",
		Long: `Read volumes directly from the files or devices of stopped stores, when all metadata is lost. Without
arguments, list the volumes and snapshots. Otherwise write one as a raw image to a new FILE, or with -
to standard output. VOLUME is a name or id:N. The command never writes to a store.

An export exits with status 0 only if the image is certain. If a store is missing, data is damaged or
anything else is in doubt, it writes what it has, says why, and exits with status 1. The command
knows only the stores that you give it, and not a rollback or resize in the last second before a crash.`,
		Example: "  cairn store rescue --store /dev/sdb --store /dev/sdc --store /dev/sdd\n  cairn store rescue --store '/dev/sd[b-d]' db db.raw --key volume.key --no-encrypt",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && (len(args) != 2 || strings.Contains(args[0], "/") || args[1] == "") {
				return command.Usagef("specify a volume and a file, or neither; each store needs its own --store, and a pattern needs quotes")
			}
			if len(stores) == 0 {
				return command.Usagef("specify the file or device of each store with --store")
			}
			r := clusterops.Rescue{Paths: expand(stores), DecryptOption: to.DecryptOption, Say: command.Say, Progress: func(what string, total int64) admin.Progress { return command.NewBar(what, total) }}
			for _, file := range keys {
				r.Keys = append(r.Keys, vault.Key{Name: "file", File: backupops.AtHome(file)})
			}
			for _, line := range services {
				r.Keys = append(r.Keys, vault.Key{Unwrap: []string{"sh", "-c", line}})
			}
			if len(args) == 0 {
				return listRescuable(&out, r)
			}
			to.Path = args[1]
			return rescueVolume(cmd.Context(), &out, r, args[0], to.ImageFile)
		},
	})
	cmd.Flags().StringArrayVar(&stores, "store", nil, "file or device of a store, or a quoted pattern (repeatable)")
	cmd.Flags().StringArrayVar(&keys, "key", nil, "file with an encryption key (repeatable)")
	cmd.Flags().StringArrayVar(&services, "unwrap", nil, "unwrap command of a key service, as a shell command (repeatable)")
	return command.Bind(cmd, &to)
}

// expand replaces patterns with the paths that they match, if there are any.
func expand(patterns []string) (paths []string) {
	for _, p := range patterns {
		p = backupops.AtHome(p)
		found, _ := filepath.Glob(p) // a malformed pattern is an ordinary path
		if _, err := os.Lstat(p); err == nil || len(found) == 0 {
			found = []string{p}
		}
		paths = append(paths, found...)
	}
	return paths
}

func listRescuable(out *output.Flag, r clusterops.Rescue) error {
	all, err := r.List()
	if err != nil {
		return err
	}
	var rows [][]string
	for _, v := range all {
		var notes []string
		size, recorded := ids.FormatSize(v.Size), v.Recorded.Format(time.RFC3339)
		if v.Recorded.IsZero() {
			size, recorded, notes = "-", "-", []string{"no record"}
		}
		if v.Deleted {
			notes = append(notes, "deleted")
		}
		if len(v.Missing) > 0 {
			notes = append(notes, "missing: "+strings.Join(v.Missing, ", "))
		}
		rows = append(rows, []string{v.Name, fmt.Sprint(v.ID), size, units.Dash(v.Tenant), units.Dash(v.Key), units.Dash(v.Parent), recorded, units.Dash(strings.Join(notes, "; "))})
		for _, s := range v.Snapshots {
			rows = append(rows, []string{ids.SnapshotName(v.Name, s.Name), fmt.Sprint(v.ID), ids.FormatSize(s.Size), "-", "-", "-", "-", "-"})
		}
	}
	return out.Show(all, []string{"NAME", "ID", "SIZE", "TENANT", "KEY", "PARENT", "RECORDED", "NOTES"}, rows)
}

func rescueVolume(ctx context.Context, out *output.Flag, r clusterops.Rescue, name string, to volumeops.ImageFile) (err error) {
	var rep *rescue.Report
	switch {
	case to.Path != "-":
		rep, err = r.Export(ctx, name, to)
	case out.JSON():
		return status.Errorf(status.Invalid, "standard output cannot take both the image and JSON: specify a file")
	default:
		rep, err = r.ExportStream(ctx, name, os.Stdout)
	}
	if err != nil {
		return err
	}
	if err := out.Result(rep, ""); err != nil {
		return err
	}
	if rep.Certain {
		command.Say("rescued %s with %s of data: the image has every write that was flushed to these stores", name, ids.FormatSize(rep.Data))
		command.Say("their newest record of its size, snapshots and stores is from %s", rep.Recorded.Format(time.RFC3339))
		return nil
	}
	for _, d := range rep.Doubts {
		command.Say("%s", d)
	}
	sayRanges(rep.Damaged, "damaged on every replica, and written as zeros")
	sayRanges(rep.Uncertain, "no replica is known to be up to date")
	return status.Errorf(status.Corrupt, "the image of %s was written, but is not certain: add any missing stores, or check its contents before you use it", name)
}

func sayRanges(ranges []rescue.Range, what string) {
	for _, r := range ranges[:min(len(ranges), shownRanges)] {
		command.Say("bytes %d to %d: %s", r.Offset, r.Offset+r.Length-1, what)
	}
	if len(ranges) > shownRanges {
		command.Say("and %d more such ranges, which -o json lists", len(ranges)-shownRanges)
	}
}
