// This file implements `cairn store dump`, which reads an offline store.

package store

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// inspectPath reads and verifies an offline store.
func inspectPath(path string) (rep *store.Report, err error) {
	d, err := disk.OpenReadOnly(path)
	if errors.Is(err, os.ErrNotExist) {
		return nil, status.Errorf(status.NotFound, "there is no file or device %s", path)
	}
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	var b *command.Bar
	last := 0
	rep, err = store.Inspect(d, func(done, of int) {
		if b == nil {
			b = command.NewBar("reading segments", int64(of)<<20)
		}
		b.Add(int64(done-last) << 20)
		last = done
	})
	if b != nil {
		b.Finish(err)
	}
	return rep, err
}

// damageError returns an error if the report lists any damage.
func damageError(path string, rep *store.Report) error {
	if len(rep.Damage) == 0 {
		return nil
	}
	return status.Errorf(status.Corrupt, "%s: %s found; the first is: %s", path, units.Count(len(rep.Damage), "error"), rep.Damage[0])
}

func storeDumpCommand() *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "dump PATH", Short: "Describe and verify an offline store", Args: cobra.ExactArgs(1),
		Long: `Read a store's file or device and describe its superblocks, log, segments, records and index. The
store's host must be stopped. The command verifies the checksums of everything in use and writes
nothing. If the store is damaged, it lists the damage and exits with status 1.`,
		Example: "  cairn store dump /srv/cairn/host-1/store-1\n  cairn store dump /dev/sdb -o json",
		RunE: func(_ *cobra.Command, args []string) error {
			rep, err := inspectPath(args[0])
			if err != nil && (rep == nil || rep.ID == ids.StoreID{}.String() || rep.ID == "") {
				return err
			}
			if err != nil {
				rep.Damage = append(rep.Damage, err.Error())
			}
			if !out.JSON() {
				err = dumpText(rep)
			} else {
				err = out.Show(rep, nil, nil)
			}
			if err != nil {
				return err
			}
			return damageError(args[0], rep)
		},
	})
}

// dumpText prints a report as tables.
func dumpText(r *store.Report) error {
	end := "was not closed cleanly (killed, power failure, or still running)"
	if r.Clean {
		end = "was closed cleanly"
	}
	if err := output.Table(nil, [][]string{{"store", r.ID}, {"cluster", units.Dash(r.Cluster)}, {"cluster id", units.Dash(r.ClusterUUID)}, {"format", fmt.Sprintf("version %d, %s in segments of %s", r.FormatVersion, ids.FormatSize(uint64(r.SizeBytes)), ids.FormatSize(uint64(r.SegmentBytes)))},
		{"superblocks", strings.Join(r.Superblocks, " · ")}, {"incarnation", fmt.Sprintf("%d, opened %s", r.Incarnation, units.Count(r.Openings, "time"))},
		{"last run", fmt.Sprintf("the store %s, boot ID %s", end, units.Dash(r.BootID))}, {"log", fmt.Sprintf("up to LSN %d; known to be durable up to %d", r.LastLSN, r.DurableLSN)},
		{"checkpoints", fmt.Sprintf("%d referenced by the log", len(r.Checkpoints))},
		{"segments", fmt.Sprintf("%d in use, %d free (%d of these not empty)", len(r.Segments), r.FreeSegments, r.StaleSegments)},
		{"history", units.Count(r.Drops, "drop") + ", " + units.Count(r.KnownGaps, "previously reported gap")},
		{"verified", fmt.Sprintf("%s, %s of data", units.Count(r.BatchesVerified, "batch"), units.Count(r.BlocksVerified, "block"))}}); err != nil {
		return err
	}
	fmt.Println()
	var rows [][]string
	for _, g := range r.Segments {
		var kinds []string
		for k, n := range g.Records {
			kinds = append(kinds, fmt.Sprintf("%s %d", k, n))
		}
		slices.Sort(kinds)
		rows = append(rows, []string{fmt.Sprint(g.Number), fmt.Sprintf("%d-%d", g.Gen, g.Last), fmt.Sprint(g.Opening), fmt.Sprint(g.Used), fmt.Sprint(g.Live), ids.FormatSize(uint64(g.Saved)), fmt.Sprint(g.Marks), fmt.Sprint(g.Batches), strings.Join(kinds, ", ")})
	}
	if err := output.Table([]string{"SEGMENT", "LSNS", "OPENING", "USED", "LIVE", "SAVED", "TOMBSTONES", "BATCHES", "RECORDS"}, rows); err != nil {
		return err
	}
	fmt.Println()
	rows = nil
	for _, v := range r.Volumes {
		rows = append(rows, []string{fmt.Sprint(v.ID), fmt.Sprint(v.Epoch), v.Durable, v.High, strconv.FormatBool(v.Intact), ids.FormatSize(v.Live * ids.BlockSize), fmt.Sprint(len(v.Chunks))})
	}
	if err := output.Table([]string{"VOLUME", "EPOCH", "DURABLE", "HIGHEST", "INTACT", "STORED", "CHUNKS"}, rows); err != nil {
		return err
	}
	fmt.Println()
	if len(r.Damage) == 0 {
		fmt.Println("intact: the checksums of all data in use are valid")
	}
	for _, d := range r.Damage {
		fmt.Println("! " + d)
	}
	return nil
}
