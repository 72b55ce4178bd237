// This file implements `cairn top`.

package cluster

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
)

// Top returns `cairn top`.
func Top(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var every time.Duration
	var chunks bool
	var view topView
	cmd := out.On(&cobra.Command{
		Use: "top [--chunks [VOLUME]]", Short: "Show live IOPS, throughput and latency of attached volumes or hosts", Args: cobra.MaximumNArgs(1),
		Long: `Show the IOPS, throughput and latency of attached volumes, busiest first. With --hosts, each line
is a host, with the sum of the volumes that it serves. LATENCY is the mean, and P99 the 99th percentile
of reads or writes, whichever is higher. These keys change the view:

  h   switch between volumes and hosts
  i   sort by IOPS
  t   sort by throughput
  l   sort by latency
  n   sort by name
  q   quit

With -o json, or if standard output is not a terminal, the command prints one sample and exits.

With --chunks, it lists the hottest chunks of the busiest volumes, or of one volume. The figures are
bytes read and written, with a half-life of ten minutes.`,
		Example: "  cairn top\n  cairn top --hosts --sort latency\n  cairn top -o json | jq '.[0]'\n  cairn top --chunks db",
		RunE: func(cmd *cobra.Command, args []string) error {
			if chunks {
				return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
					return showHeat(ctx, s, strings.Join(args, ""), &out)
				})
			}
			if len(args) > 0 {
				return command.Usagef("a volume name requires --chunks; for one volume's statistics, run `cairn volume stats %s`", ids.ShellWord(args[0]))
			}
			if topOrders[view.order] == nil {
				return command.Usagef("--sort %s: valid orders are iops, throughput, latency and name", ids.ShellWord(view.order))
			}
			return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
				sampler := &topSampler{s: s, every: max(every, 100*time.Millisecond)}
				if !out.JSON() && term.IsTerminal(int(os.Stdout.Fd())) {
					return withKeys(ctx, func(ctx context.Context, keys <-chan byte) error { return view.follow(ctx, sampler, keys) })
				}
				sample, err := sampler.next(ctx)
				if err != nil {
					return err
				}
				lines := view.lines(sample)
				return out.Show(lines, view.header(), view.rows(lines))
			})
		},
	})
	units.SpanVar(cmd.Flags(), &every, "every", 2*time.Second, "sampling interval")
	cmd.Flags().BoolVar(&chunks, "chunks", false, "list the hottest chunks instead")
	cmd.Flags().BoolVar(&view.hosts, "hosts", false, "list hosts instead of volumes")
	cmd.Flags().StringVar(&view.order, "sort", "iops", "order of the lines: iops, throughput, latency or name")
	cmd.MarkFlagsMutuallyExclusive("chunks", "hosts")
	cmd.MarkFlagsMutuallyExclusive("chunks", "sort")
	return command.Local(cmd, "they arrange the screen; GET /history has the rates", "every", "hosts", "sort")
}

func showHeat(ctx context.Context, s *admin.Session, volume string, out *output.Flag) error {
	heat, err := volumeops.Volumes(s).Heat(ctx, volume)
	if err != nil {
		return err
	}
	var rows [][]string
	for _, v := range heat.Volumes {
		for _, c := range v.Chunks {
			rows = append(rows, []string{v.Volume, fmt.Sprint(c.Offset), ids.FormatSize(c.Read), ids.FormatSize(c.Written)})
		}
	}
	return out.Show(heat, []string{"VOLUME", "OFFSET", "READ", "WRITTEN"}, rows)
}

// topLine is a volume or a host in the JSON output of `cairn top`.
type topLine struct {
	Volume string `json:"volume,omitempty"`
	Host   string `json:"host"`
	Health string `json:"health"` // of a host: up or down
	history.Rate
}

// topSample is the I/O of one interval.
type topSample struct {
	volumes, hosts []topLine
	total          history.Rate
}

// topSampler measures consecutive intervals.
type topSampler struct {
	s      *admin.Session
	every  time.Duration
	before *clusterops.Activity
	at     time.Time
}

// next waits for the end of an interval. A volume whose host is unreachable is listed with its health
// and no requests.
func (t *topSampler) next(ctx context.Context) (sample topSample, err error) {
	if t.before == nil {
		if t.before, err = clusterops.Cluster(t.s).Activity(ctx); err != nil {
			return sample, err
		}
		t.at = time.Now()
	}
	if err := linux.Sleep(ctx, t.every); err != nil {
		return sample, err
	}
	now, err := clusterops.Cluster(t.s).Activity(ctx)
	if err != nil {
		return sample, err
	}
	before, seconds := t.before, time.Since(t.at).Seconds()
	t.before, t.at = now, time.Now()
	volumes, err := volumeops.Volumes(t.s).Attached(ctx)
	if err != nil {
		return sample, err
	}
	var total history.Counts
	byHost := map[string]history.Counts{}
	for _, v := range volumes {
		var io history.Counts
		if was, seen := before.Volumes[history.Key(v.Id)]; seen { // otherwise it was attached during the interval
			io = now.Volumes[history.Key(v.Id)].Minus(was)
		}
		sum := byHost[v.HolderHost]
		sum.Add(io)
		byHost[v.HolderHost] = sum
		total.Add(io)
		sample.volumes = append(sample.volumes, topLine{v.Name, v.HolderHost, v.Health.State, io.Rate(t.at.Unix(), seconds)})
	}
	hosts, err := t.s.HostViews(ctx)
	for _, h := range hosts {
		state := "down"
		if h.Up {
			state = "up"
		}
		sample.hosts = append(sample.hosts, topLine{"", h.Name, state, byHost[h.Name].Rate(t.at.Unix(), seconds)})
	}
	sample.total = total.Rate(t.at.Unix(), seconds)
	return sample, err
}
