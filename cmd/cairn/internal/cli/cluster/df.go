// This file implements `cairn df`.

package cluster

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// DF returns `cairn df`.
func DF(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var quick bool
	cmd := out.On(&cobra.Command{
		Example: "  cairn df\n  cairn df -o json",
		Use:     "df", Short: "Show capacity and space usage", Args: cobra.NoArgs,
		Long: `Show how much data fits at each replica count, and what uses the space.

EFFECTIVE is what the empty cluster would hold, and WRITABLE the new data that still fits. Each
replica needs a host of its own, so a small or full host can limit both. The rows share one pool.
Both figures assume that new data does not compress.`,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if quick {
				r, err := clusterops.Cluster(s).Capacity(ctx)
				if err != nil {
					return err
				}
				if !out.JSON() {
					if err := printWritable(r.Space); err != nil {
						return err
					}
				}
				return out.Show(r, nil, [][]string{{"raw", ids.FormatSize(r.Raw)}, {"usable", ids.FormatSize(r.Usable)},
					{"capacity", ids.FormatSize(r.Capacity)}, {"free", ids.FormatSize(r.Free)}, {"saved", ids.FormatSize(r.Compression.Saved)},
					{"logical", ids.FormatSize(r.Logical)}, {"raw allocated", ids.FormatSize(r.Placed)}})
			}
			p, err := clusterops.Cluster(s).Pool(ctx)
			if err != nil {
				return err
			}
			if out.JSON() {
				return out.Show(p, nil, nil)
			}
			return printPool(p)
		}),
	})
	cmd.Flags().BoolVar(&quick, "quick", false, "query only the metadata, not the hosts")
	return command.Local(cmd, "GET /summary has these totals", "quick")
}

func printWritable(space health.Space) error {
	if space.Raw == 0 {
		return nil
	}
	var rows [][]string
	for _, r := range space.ByReplicas {
		rows = append(rows, []string{fmt.Sprint(r.Replicas), ids.FormatSize(r.Effective), ids.FormatSize(r.Writable), r.Limit()})
	}
	defer fmt.Println()
	return output.Table([]string{"REPLICAS", "EFFECTIVE", "WRITABLE", "LIMITED BY"}, rows)
}

func compressionText(r clusterops.Room) string {
	text := fmt.Sprintf("by compression, at a ratio of %.2f", r.Compression.Ratio)
	if !r.Compresses {
		text += "; it is turned off"
	}
	return text
}

func printPool(p *clusterops.Pool) error {
	if err := printWritable(p.Space); err != nil {
		return err
	}
	line := func(name string, n uint64, what string) []string { return []string{name, ids.FormatSize(n), what} }
	rows := [][]string{
		line("raw", p.Raw, "stores that are up and in service"),
		line("index", p.Index, "part of raw, but not of the capacity"),
		line("usable", p.Usable, "for data, counting all replicas"),
		line("capacity", p.Capacity, "usable, plus a reserve for overwrites"),
		line("  stored", p.Live, "readable blocks, counting all replicas"),
		line("    in volumes", p.OfVolumes, ""),
		line("    in deleted volumes", p.OfDeleted, "freed when they are purged"),
		line("    unreferenced", p.OfNobody, "freed shortly by garbage collection"),
		line("    on retired stores", p.Retired, "not part of the capacity; moving to other stores"),
		line("  saved", p.Compression.Saved, compressionText(p.Room)),
		line("    missing", p.Compression.Missing, "what the stores would lack if nothing compressed"),
		line("  reclaimable", p.Reclaimable, "overwritten or deleted; freed by compaction"),
		line("  free", p.Free, "summed over all stores; WRITABLE is what volumes can use"),
		line("logical", p.Logical, "total size of all volumes"),
		line("raw allocated", p.Placed, "allocated chunks, counting all replicas"),
		line("thick", p.Thick, "reserved for thick volumes"),
	}
	if p.Capacity == 0 { // tenant users get no information about stores
		rows = [][]string{line("stored", p.Live, "readable blocks, counting all replicas"), line("  in deleted volumes", p.OfDeleted, "freed when they are purged"),
			line("logical", p.Logical, "total size of all volumes"), line("raw allocated", p.Placed, "allocated chunks, counting all replicas")}
	}
	if err := output.Table(nil, rows); err != nil {
		return err
	}
	for _, h := range p.Silent {
		fmt.Printf("host %s is unreachable; its data is missing from the per-volume figures\n", h)
	}
	if len(p.Volumes) == 0 {
		return nil
	}
	fmt.Println()
	var vols [][]string
	for _, v := range p.Volumes {
		name := v.Name
		if v.Deleted {
			name += " (deleted)"
		}
		vols = append(vols, []string{name, units.Dash(v.Tenant), ids.FormatSize(v.Logical), ids.FormatSize(v.Placed), ids.FormatSize(v.Live)})
	}
	return output.Table([]string{"VOLUME", "TENANT", "LOGICAL", "RAW ALLOCATED", "STORED"}, vols)
}
