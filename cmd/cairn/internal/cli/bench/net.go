package bench

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/rig/netlab"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/ids"
)

// netBenchCommand returns `cairn bench net`.
func netBenchCommand() *cobra.Command {
	var out output.Flag
	var protocols string
	var spines, hosts int
	cmd := out.On(&cobra.Command{
		Use:   "net",
		Short: "Measure storage network failover with each routing protocol",
		Long: `Measure storage network failover with each routing protocol. The benchmark builds a cluster in a
lab of network namespaces, and cuts links under 8 UDP flows, 4 TCP flows and verified I/O on a
volume with three replicas. It takes about two minutes per protocol.

Requires root, BIRD and nft.`,
		Example: "  cairn bench net\n  cairn bench net --protocols bgp -o json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			exe, err := os.Executable()
			if err != nil {
				return err
			}
			dir, err := os.MkdirTemp("", "cairn-bench-net-")
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
			var all []netlab.Figures
			for p := range strings.SplitSeq(protocols, ",") {
				name, noBFD := strings.CutSuffix(p, "-nobfd")
				f, err := netlab.Measure(cmd.Context(), netlab.MeasureConfig{Bin: exe, Dir: filepath.Join(dir, p), Protocol: topology.Protocol(name), NoBFD: noBFD,
					Spines: spines, Hosts: hosts, Talk: os.Stderr})
				if err != nil {
					return err
				}
				all = append(all, f)
			}
			if out.JSON() {
				return out.Show(all, nil, nil)
			}
			return printFigures(all)
		},
	})
	cmd.Flags().StringVar(&protocols, "protocols", "bgp,rip,ospf,static,bgp-nobfd", "comma-separated routing protocols to measure, in order")
	cmd.Flags().IntVar(&spines, "spines", 2, "number of spines in the lab")
	cmd.Flags().IntVar(&hosts, "hosts", 4, "number of hosts in the lab")
	return cmd
}

func printFigures(all []netlab.Figures) error {
	var cuts, rest [][]string
	n := func(v float64) string { return fmt.Sprintf("%.0f", v) }
	for _, f := range all {
		name := string(f.Protocol)
		if f.BFD {
			name += " + BFD"
		}
		for _, c := range f.Cuts {
			cuts = append(cuts, []string{name, c.Cut, n(c.UDPms), n(c.TCPms), n(c.StorageMs), fmt.Sprint(c.Errors), fmt.Sprint(c.Excluded), n(c.HealedMs), n(c.HealUDPms)})
		}
		rest = append(rest, []string{name, n(f.ConvergedMs), n(f.SpreadPct), n(f.AddRouteMs), fmt.Sprint(f.LostByRoute),
			ids.FormatSize(f.BirdRSS), fmt.Sprintf("%.1f", f.BirdCPUPct), fmt.Sprintf("%.1f", f.HostCPUPct)})
	}
	if err := output.Table([]string{"PROTOCOL", "CUT", "UDP MS", "TCP MS", "STORAGE MS", "ERRORS", "EXCLUDED", "HEALED MS", "HEAL UDP MS"}, cuts); err != nil {
		return err
	}
	fmt.Println()
	return output.Table([]string{"PROTOCOL", "CONVERGED MS", "SPREAD %", "ADD ROUTE MS", "LOST", "BIRD RSS", "BIRD CPU %", "HOST CPU %"}, rest)
}
