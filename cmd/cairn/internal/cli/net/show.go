// This file implements `cairn net show`.

package net

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

func netShowCommand(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var svg string
	cmd := out.On(&cobra.Command{
		Use: "show", Short: "Show the storage network's links, routing sessions, routes and reachability",
		Example: "  cairn net show\n  cairn net show --svg network.svg",
		Args:    cobra.NoArgs,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if err := command.CheckOutputFile(svg, `<svg [^>]* font-family="sans-serif" font-size="14" text-anchor="middle">`); err != nil {
				return err
			}
			w, err := clusterops.Routing(s).Show(ctx)
			if err != nil {
				return err
			}
			if svg != "" {
				if err := os.WriteFile(svg, []byte(netSVG(w)), 0o600); err != nil {
					return fmt.Errorf("cannot write the diagram: %w", err)
				}
			}
			if out.JSON() {
				return out.Show(w, nil, nil)
			}
			return printNet(w)
		}),
	})
	cmd.Flags().StringVar(&svg, "svg", "", "file to which an SVG diagram is also written")
	return command.Local(cmd, "the file is on this machine", "svg")
}

// headline returns the first line of the output, or "" if there are problems to list instead.
func headline(w *clusterops.Network) string {
	remote := func(addr string) bool { return !config.IsLoopback(addr) }
	switch unmeasured := w.Unmeasured(); {
	case len(w.Problems) > 0 || len(w.Silent) > 0:
		return ""
	case len(w.Hosts) < 2 || !slices.ContainsFunc(slices.Collect(maps.Keys(w.Names)), remote):
		return "there are no paths between hosts to measure"
	case len(unmeasured) > 0:
		return "no problem is known, but some paths are not measured: " + units.Some(unmeasured) +
			"\nA host answers probes unless a firewall blocks UDP to its data port."
	}
	return "the storage network is healthy"
}

func printNet(w *clusterops.Network) error {
	if line := headline(w); line != "" {
		fmt.Println(line)
	}
	for _, p := range w.Problems {
		fmt.Println("! " + p)
	}
	for _, h := range w.Silent {
		fmt.Printf("! host %s is unreachable\n", h)
	}
	var links, sessions, hops [][]string
	for _, r := range w.Hosts {
		if r.Network == nil {
			continue
		}
		for _, l := range r.Network.Links {
			state := "up"
			if !l.Up {
				state = "off"
			} else if !l.Carrier {
				state = "no carrier"
			}
			links = append(links, []string{r.Host, l.Name, l.To, state, strings.Join(l.Addrs, " ")})
		}
		for _, x := range r.Network.Sessions {
			sessions = append(sessions, []string{r.Host, x.Name, x.Kind, x.State, x.Since, units.Dash(x.Info)})
		}
		for _, rt := range r.Network.Routes {
			hops = append(hops, []string{r.Host, rt.To, rt.Owner, strings.Join(rt.Hops, ", ")})
		}
	}
	for _, t := range []struct {
		header []string
		rows   [][]string
	}{{[]string{"HOST", "LINK", "TO", "STATE", "ADDRESSES"}, links}, {[]string{"HOST", "SESSION", "KIND", "STATE", "SINCE", "INFO"}, sessions},
		{[]string{"HOST", "TO", "OWNER", "NEXT HOPS"}, hops}} {
		if len(t.rows) > 0 {
			fmt.Println()
			if err := output.Table(t.header, t.rows); err != nil {
				return err
			}
		}
	}
	if len(w.Reach) == 0 {
		return nil
	}
	fmt.Println()
	return output.Table(reachTable(w))
}

// reachTable has a row for each pair of hosts and a column for each path.
func reachTable(w *clusterops.Network) (header []string, rows [][]string) {
	paths := map[string]bool{}
	for _, r := range w.Reach {
		paths[r.Path] = true
	}
	names := slices.SortedFunc(maps.Keys(paths), func(a, b string) int {
		return cmp.Or(cmp.Compare(clusterops.Bit(b == "stable"), clusterops.Bit(a == "stable")), cmp.Compare(a, b))
	})
	header = []string{"FROM", "TO"}
	for _, n := range names {
		header = append(header, strings.ToUpper(n))
	}
	var row []string
	for _, r := range w.Reach {
		if row == nil || row[0] != r.From || row[1] != r.To {
			row = append([]string{r.From, r.To}, slices.Repeat([]string{"-"}, len(names))...)
			rows = append(rows, row)
		}
		cell := "dead"
		if r.Alive {
			cell = fmt.Sprintf("%.0f µs", r.RTTus)
			if r.Packet > 0 {
				cell += fmt.Sprintf(", ≤ %d B", r.Packet)
			}
		}
		if r.Conns > 0 {
			cell += fmt.Sprintf(", %d in use", r.Conns)
		}
		row[2+slices.Index(names, r.Path)] = cell
	}
	return header, rows
}

// Dimensions of the diagram, in SVG user units.
const (
	svgStep = 170
	svgTop  = 60
	svgDown = 260
	svgBox  = 120
)

// netSVG draws the spines at the top, the hosts at the bottom, and the links between them. A link
// is green if it works, red if it does not, and grey if its state is unknown.
func netSVG(w *clusterops.Network) string {
	spines := map[string]bool{}
	state := map[[2]string]string{}
	for _, r := range w.Hosts {
		if r.Network != nil {
			for _, l := range r.Network.Links {
				spines[l.To] = true
				state[[2]string{r.Host, l.To}] = color(l.Up && l.Carrier)
			}
		}
	}
	for _, r := range w.Reach {
		if r.Path == "stable" {
			continue
		}
		spines[r.Path] = true
		// A link works if it is up and at least one path over it is alive.
		for _, h := range []string{r.From, r.To} {
			k := [2]string{h, r.Path}
			if _, known := state[k]; !known {
				state[k] = color(r.Alive)
			}
		}
	}
	for k := range state {
		seen, alive := 0, 0
		for _, r := range w.Reach {
			if r.Path == k[1] && (r.From == k[0] || r.To == k[0]) {
				seen++
				alive += clusterops.Bit(r.Alive)
			}
		}
		if seen > 0 && alive == 0 {
			state[k] = color(false)
		}
	}
	hosts := append([]string(nil), w.Silent...)
	for _, r := range w.Hosts {
		hosts = append(hosts, r.Host)
	}
	slices.Sort(hosts)
	top := slices.Sorted(maps.Keys(spines))
	wide := max(len(hosts), len(top), 1) * svgStep
	x := func(i, n int) int { return wide * (2*i + 1) / (2 * n) }
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" font-family="sans-serif" font-size="14" text-anchor="middle">`+"\n", wide, svgDown+svgTop)
	for i, h := range hosts {
		for j, s := range top {
			fmt.Fprintf(&b, `<line x1="%d" y1="%d" x2="%d" y2="%d" stroke="%s" stroke-width="3"/>`+"\n",
				x(i, len(hosts)), svgDown, x(j, len(top)), svgTop, cmp.Or(state[[2]string{h, s}], "#999"))
		}
	}
	box := func(x, y int, name, fill string) {
		fmt.Fprintf(&b, `<rect x="%d" y="%d" width="%d" height="40" rx="6" fill="%s" stroke="#333"/><text x="%d" y="%d">%s</text>`+"\n",
			x-svgBox/2, y-20, svgBox, fill, x, y+5, name)
	}
	for j, s := range top {
		box(x(j, len(top)), svgTop, s, "#eef")
	}
	for i, h := range hosts {
		fill := "#efe"
		if slices.Contains(w.Silent, h) {
			fill = "#fdd"
		}
		box(x(i, len(hosts)), svgDown, h, fill)
	}
	b.WriteString("</svg>\n")
	return b.String()
}

func color(good bool) string {
	if good {
		return "#2a2"
	}
	return "#c22"
}
