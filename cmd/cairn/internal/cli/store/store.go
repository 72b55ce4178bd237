// Package store implements `cairn store`.
package store

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn store`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "store", Short: "Manage stores, the disks or files that hold a host's data"},
		storeListCommand(c), storeShowCommand(c), storeScrubCommand(c), storeVerifyCommand(c), storeRetireCommand(c), storeRemoveCommand(c), storeDumpCommand(), storeGrowCommand(c), storeFormatCommand(c), storeResumeCommand(c),
		command.Alias("drain", "cairn store retire", storeRetireCommand(c)),
		storeAddCommand(c), storeReplaceCommand(c), storeRescueCommand(), storeCompressionCommand(c))
}

func storeListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls", Short: "List stores", Args: cobra.NoArgs,
		Example: "  cairn store ls\n  cairn store ls -o json",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			hs, err := s.HostViews(ctx)
			if err != nil {
				return err
			}
			l := out.List("STORE", "HOST", "USED", "STORED", "FREE", "CAPACITY", "CLASS", "INCARNATION", "STATE", "PATH", "MODEL", "SERIAL")
			for _, h := range hs {
				for _, st := range h.Stores {
					l.Add(st, st.ID, st.Host, st.UsageText(st.Used), st.UsageText(st.Live), st.RoomText(), ids.FormatSize(st.Capacity), st.Class, fmt.Sprint(st.Incarnation), st.Is(),
						cmp.Or(st.Path, "-"), cmp.Or(st.Model, "-"), cmp.Or(st.Serial, "-"))
				}
			}
			return l.End(nil)
		}),
	})
}

func storeRows(d *clusterops.StoreDetail) [][]string {
	rows := [][]string{{"store", d.ID}, {"host", d.Host}}
	rows = append(rows, []string{"disk", strings.TrimSpace(d.Kind + " " + cmp.Or(d.Path, "unknown"))},
		[]string{"model", cmp.Or(d.Model, "unknown")}, []string{"serial", cmp.Or(d.Serial, "unknown")})
	for _, drive := range d.Drives {
		rows = append(rows, []string{"health", drive.Summary()})
	}
	if d.Kind != "" { // set only if the host is reachable
		rows = append(rows,
			[]string{"size", fmt.Sprintf("%s, %s for data", ids.FormatSize(d.Size), ids.FormatSize(d.Capacity))},
			[]string{"used", fmt.Sprintf("%s in segments, %s of data", ids.FormatSize(d.Used), ids.FormatSize(d.Live))})
	}
	if d.Saved > 0 {
		rows = append(rows, []string{"compression", "saves " + ids.FormatSize(d.Saved)})
	}
	rows = append(rows, [][]string{{"state", d.State}, {"replicas", "of " + units.Count(d.CopiesLeft, "volume")}, {"incarnation", fmt.Sprintf("%d, opened %s", d.Incarnation, units.Count(d.Openings, "time"))}}...)
	if d.Note != "" {
		rows = append(rows, []string{"note", d.Note})
	}
	if d.Retired {
		rows = append(rows, []string{"retired", fmt.Sprintf("replicas of %s are left", units.Count(d.CopiesLeft, "volume"))})
	}
	if d.Kind == "" {
		return rows
	}
	age := "never"
	if d.Scrub.AgeS >= 0 {
		age = fmt.Sprintf("%v ago", time.Duration(d.Scrub.AgeS)*time.Second)
	}
	if d.Scrub.Running {
		age += fmt.Sprintf("; scrub in progress: %.0f %%, %s read", d.Scrub.Percent, ids.FormatSize(d.Scrub.ReadBytes))
	}
	rows = append(rows, []string{"verified", age}, []string{"bad blocks", fmt.Sprint(d.BadCount)})
	for _, b := range d.Bad[:min(len(d.Bad), 20)] {
		rows = append(rows, []string{"", fmt.Sprintf("volume %d, chunk %d, layer %d, block %d", b.Volume, b.Chunk, b.Layer, b.Block)})
	}
	for _, n := range slices.Sorted(maps.Keys(d.Volumes)) {
		rows = append(rows, []string{"volume " + n, ids.FormatSize(d.Volumes[n])})
	}
	return rows
}

func storeShowCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "show STORE", Short: "Show a store's disk, contents and scrub status", Args: cobra.ExactArgs(1),
		Long:    "Show a store's disk, contents and scrub status. STORE is the store's ID or a unique prefix of it.",
		Example: "  cairn store show 63978029",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			d, err := clusterops.Stores(s).Show(ctx, args[0])
			if err != nil {
				return err
			}
			return out.Show(d, nil, storeRows(d))
		}),
	})
}

func storeScrubCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.ScrubStore
	var out output.Flag
	cmd := &cobra.Command{
		Use: "scrub STORE", Short: "Scrub a store in the background", Args: cobra.ExactArgs(1),
		Long: `Read and verify all data in a store, in the background and at a limited rate. Damage is repaired:
the volume's gateway restores data from another replica, and the store repairs its own records and
superblocks.

Stores scrub themselves automatically once a week. To change the rate of a running scrub, run the
command again.`,
		Example: "  cairn store scrub 63978029\n  cairn store scrub 63978029 --pace 200M --wait",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Name = args[0]
			limit := command.Wait
			if r.Wait {
				limit = 7 * 24 * time.Hour
			}
			return c.With(cmd.Context(), limit, func(ctx context.Context, s *admin.Session) error {
				d, err := clusterops.Stores(s).Scrub(ctx, r)
				if err != nil {
					return err
				}
				if d != nil { // the scrub has finished
					return cmp.Or(out.Result(d, d.Verified()), d.Verdict())
				}
				if !out.JSON() {
					return nil
				}
				if d, err = clusterops.Stores(s).Show(ctx, args[0]); err != nil {
					return err
				}
				return out.Show(d, nil, nil)
			})
		},
	}
	command.Bind(cmd, &r)
	return out.On(cmd)
}

func storeVerifyCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "verify STORE|PATH", Short: "Verify a running or offline store at full speed", Args: cobra.ExactArgs(1),
		Long: `Verify a store. The exit status is 1 if the store is damaged.

Given an ID, the running store reads all its data at full disk speed, which slows down guests. Given
the path of a file or device whose host is stopped, the command reads the store directly, like
"cairn store dump".

With -o json, the output is that of "cairn store show" for an ID, and of "cairn store dump" for a path.`,
		Example: "  cairn store verify 63978029\n  cairn store verify /srv/cairn/store-1\n  cairn store verify 63978029 -o json | jq .badBlocks",
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.ContainsRune(args[0], '/') {
				rep, err := inspectPath(args[0])
				if err != nil {
					return err
				}
				text := fmt.Sprintf("store %s: %s of data and %s verified", rep.ID[:8], units.Count(rep.BlocksVerified, "block"), units.Count(rep.BatchesVerified, "batch"))
				return cmp.Or(out.Show(rep, nil, [][]string{{text}}), damageError(args[0], rep))
			}
			return c.With(cmd.Context(), 24*time.Hour, func(ctx context.Context, s *admin.Session) error {
				d, err := clusterops.Stores(s).Scrub(ctx, clusterops.ScrubStore{Name: args[0], Pace: 1 << 40, Wait: true})
				if err != nil {
					return err
				}
				return cmp.Or(out.Show(d, nil, [][]string{{d.Verified()}}), d.Verdict())
			})
		},
	})
}

func storeRetireCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.RetireStore
	cmd := &cobra.Command{
		Use: "retire STORE", Short: "Drain a store: move its replicas to other stores", Args: cobra.ExactArgs(1),
		Long: `Take a store out of service. It gets no new chunks, and the gateways move its replicas to other
stores. Run "cairn store rm" when "cairn store show" reports that no replicas are left.

Replicas that fit nowhere else stay on the store. New chunks that fit nowhere else are still placed
on it, so that guests can write. The command warns you if this applies.

A replica also stays while the disk is offline or fails to read a block that no other replica can
provide. With --accept-loss it moves, and that block returns an I/O error until it is overwritten.
That flag also lets a store open without records that its disk cannot read.

To return the store to service, run "cairn store resume".`,
		Example: "  cairn store retire 63978029\n  cairn store show 63978029",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.Stores(s).Retire(ctx, r)
		}),
	}
	command.Bind(cmd, &r)
	cmd.MarkFlagsMutuallyExclusive("undo", "accept-loss")
	return cmd
}

func storeResumeCommand(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "resume STORE", Short: "Return a drained store to service", Args: cobra.ExactArgs(1),
		Annotations: command.Sets("store"),
		Example:     "  cairn store resume 63978029",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return clusterops.Stores(s).Retire(ctx, clusterops.RetireStore{Name: args[0], Undo: true})
		}),
	}
}

func storeRemoveCommand(c *command.Cluster) *cobra.Command {
	var r clusterops.RemoveStore
	return command.Bind(&cobra.Command{
		Use: "rm STORE", Short: "Remove a drained store from the cluster", Args: cobra.ExactArgs(1),
		Long: `Remove a store that is drained and holds no replicas. Its host closes it and deletes it from its
configuration file, without a restart. The disk is not erased, and a store file is not deleted.

If the host is down, its configuration stays, and the store rejoins empty if the host finds it again.`,
		Example: "  cairn store drain 63978029\n  cairn store rm 63978029",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return clusterops.Stores(s).Remove(ctx, r)
		}),
	}, &r)
}
