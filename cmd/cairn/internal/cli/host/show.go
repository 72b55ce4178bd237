// This file implements `cairn host ls`, `show` and `here`.

package host

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

func hostListCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Example: "  cairn host ls\n  cairn host ls -o json",
		Use:     "ls", Short: "List hosts", Args: cobra.NoArgs,
		Long: "List the hosts. CPUS and MEMORY are what a host offers to VMs, and ASSIGNED is the memory that they take.",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			hs, err := clusterops.Hosts(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("HOST", "STATE", "STORES", "CPUS", "MEMORY", "DATA", "CONTROL", "ASSIGNED")
			for _, h := range hs {
				if s.Meta.ForTenant() { // the rest is hidden from them
					l.Add(h, h.Name, health.Seen(h), "-", "-", "-", "-", "-", "-")
					continue
				}
				l.Add(h, h.Name, health.Seen(h), fmt.Sprint(len(h.Stores)), fmt.Sprint(h.CPUs), ids.FormatSize(h.Memory), h.Data, h.Control, ids.FormatSize(h.AssignedMemory))
			}
			return l.End(nil)
		}),
	})
}

// machineRows describes the machine of a host.
func machineRows(d *clusterops.HostDetail) [][]string {
	rows := [][]string{{"host", d.Name}, {"state", health.Seen(d.Host)}, {"labels", units.Dash(health.FormatTags(d.Labels))},
		{"addresses", fmt.Sprintf("data %s, control %s", d.Data, d.Control)}, {"VM capacity", fmt.Sprintf("%d CPUs, %s", d.CPUs, ids.FormatSize(d.Memory))},
		{"assigned to VMs", fmt.Sprintf("%s, %s", units.Count(int(d.AssignedCPUs), "vCPU"), ids.FormatSize(d.AssignedMemory))}}
	rows = append(rows, d.Platform.Rows()...)
	for _, st := range d.Stores {
		rows = append(rows, []string{"store " + st.ID[:8], fmt.Sprintf("%s: %s used of %s; %s", st.State, st.UsageText(st.Used), ids.FormatSize(st.Capacity), st.Label())})
	}
	return rows
}

func hostRows(d *clusterops.HostDetail, forTenant bool) [][]string {
	rows := machineRows(d)
	if forTenant { // the rest is hidden from them
		rows = [][]string{{"host", d.Name}, {"state", health.Seen(d.Host)}}
	}
	rows = append(rows, []string{"attached", units.Dash(strings.Join(d.Volumes, " "))}, []string{"VMs", units.Dash(strings.Join(d.VMs, " "))})
	for _, w := range d.Departures {
		rows = append(rows, []string{"VM " + w.VM, w.String()})
	}
	out := []string{}
	for _, c := range d.Copies {
		if c.InSync {
			out = append(out, c.Volume)
		} else {
			out = append(out, c.Volume+" (out of sync)")
		}
	}
	return append(rows, []string{"replicas of", units.Dash(strings.Join(out, " "))})
}

func hostShowCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var lost bool
	cmd := out.On(&cobra.Command{
		Use: "show NAME", Short: "Show a host with its stores, volumes and VMs", Args: cobra.ExactArgs(1),
		Example: "  cairn host show host-2\n  cairn host show host-2 --if-lost",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			if lost {
				return showWithout(ctx, s, &out, args[0])
			}
			d, err := clusterops.Hosts(s).Show(ctx, args[0])
			if err != nil {
				return err
			}
			return out.Show(d, nil, hostRows(d, s.Meta.ForTenant()))
		}),
	})
	cmd.Flags().BoolVar(&lost, "if-lost", false, "show how many replicas each volume would have left, what would stop, and which VMs could not fail over, if this host failed now")
	return cmd
}

func showWithout(ctx context.Context, s *admin.Session, out *output.Flag, host string) error {
	vs, err := clusterops.Hosts(s).IfLost(ctx, host)
	if err != nil {
		return err
	}
	l := out.List("VOLUME", "REPLICAS LEFT", "ATTACHED THERE", "STOPS")
	for _, v := range vs {
		l.Add(v, v.Volume, fmt.Sprint(v.Left), map[bool]string{true: "yes", false: "-"}[v.Served], units.Dash(v.Stops))
	}
	return l.End(nil)
}

// hereView is the JSON output of `cairn host here`.
type hereView struct {
	Name    string   `json:"name"`
	Cluster string   `json:"cluster"`
	Meta    []string `json:"meta"`
	NBD     string   `json:"nbd"` // unix socket
}

func hostHereCommand() *cobra.Command {
	var out output.Flag
	var file string
	cmd := out.On(&cobra.Command{
		Use: "here", Short: "Show the name and NBD socket of the host on this machine", Args: cobra.NoArgs,
		Long: "Show the name, NBD socket and metadata nodes of the host on this machine. The command reads the\n" +
			"host's configuration file and does not contact the cluster.",
		Example: "  cairn volume attach db --host $(cairn host here -o json | jq -r .name)",
		RunE: func(*cobra.Command, []string) error {
			cfg, err := config.LoadHost(file)
			if err != nil {
				return err
			}
			w := hereView{cfg.Name, cfg.Cluster, cfg.MetaAddrs(), cfg.NBD}
			return out.Show(w, nil, [][]string{{"host", w.Name}, {"cluster", w.Cluster}, {"metadata nodes", strings.Join(w.Meta, " ")}, {"NBD socket", w.NBD}})
		},
	})
	cmd.Flags().StringVar(&file, "config", "/etc/cairn/host.toml", "configuration file of this machine's host")
	return cmd
}
