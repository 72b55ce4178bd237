// This file implements `cairn bench cluster`.

package bench

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

func benchClusterCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r clusterops.BenchCluster
	return out.On(command.Bind(&cobra.Command{
		Use: "cluster", Short: "Measure the disks, links and volumes of an installed cluster", Args: cobra.NoArgs,
		Long: `Measure each disk's sync latency and write rate, each link's round trip, rate and MTU, and a
replicated volume on each host. The report says what limits the cluster, and names slow disks and
links, and disks whose syncs are too fast to be durable. Only administrators may run it.

It writes only to scratch volumes, which the cluster removes when the run ends. While other volumes
are attached, it pauses for four fifths of the time.

` + command.TaskHelp,
		Example: "  cairn bench cluster\n  cairn bench cluster --host host-1,host-4 --each 5s -o json",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, _ []string) error {
			report, err := clusterops.Cluster(s).Bench(ctx, r)
			if err != nil {
				return err
			}
			if out.JSON() {
				return out.Result(report, "")
			}
			return printBenchReport(report)
		}),
	}, &r))
}

func printBenchReport(r *clusterops.BenchReport) error {
	us := command.FormatMicroseconds
	rate := func(n uint64) string { return ids.FormatSize(n) + "/s" }
	disks := [][]string{{"HOST", "STORE", "KIND", "SYNC", "SYNC P99", "WRITE RATE", "PATH"}}
	for _, d := range r.Disks {
		disks = append(disks, []string{d.Host, fmt.Sprintf("%.8s", d.Store), d.Kind, us(d.SyncUs), us(d.SyncP99Us), rate(d.BytesPerSecond), units.Dash(d.Path)})
	}
	links := [][]string{{"FROM", "TO", "ROUND TRIP", "RATE", "MTU"}}
	for _, l := range r.Links {
		mtu := "-"
		if l.MTU > 0 {
			mtu = fmt.Sprint(l.MTU)
		}
		links = append(links, []string{l.From, l.To, us(l.RoundTripUs), rate(l.BytesPerSecond), mtu})
	}
	volumes := [][]string{{"VOLUME ON", "REPLICAS", "COMMIT", "COMMIT P99", "WRITE RATE"}}
	for _, v := range r.Volumes {
		volumes = append(volumes, []string{v.Host, fmt.Sprint(v.Replicas), us(v.CommitUs), us(v.CommitP99Us), rate(v.BytesPerSecond)})
	}
	for _, table := range [][][]string{disks, links, volumes} {
		if len(table) == 1 {
			continue
		}
		if err := output.Table(table[0], table[1:]); err != nil {
			return err
		}
		fmt.Println()
	}
	for _, l := range r.Limits {
		output.Printf("%s\n", l.Text)
	}
	for _, f := range r.Findings {
		output.Printf("%s: %s\n", f.Kind, f.Text)
	}
	if len(r.Findings) == 0 {
		fmt.Println("no outliers and no suspect disks")
	}
	if n := r.Unjudged(); n > 0 {
		fmt.Printf("syncs that are too fast cannot be recognized on %s of a virtual or unknown kind, or without a volatile cache\n", units.Count(n, "disk"))
	}
	return nil
}
