// This file implements `cairn why`, which explains the latency of slow requests.

package cluster

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// barWidth is the length of a bar in characters.
const barWidth = 30

// drawStages draws a request's stages as a bar of their initial letters, scaled to its total
// latency.
func drawStages(w *clusterops.SlowRequest) string {
	names, us := w.Stages()
	sum := uint64(0)
	for _, n := range us {
		sum += n
	}
	if sum == 0 {
		return ""
	}
	var b strings.Builder
	passed, drawn := uint64(0), 0
	for i, n := range us {
		passed += n
		upTo := int((passed*barWidth + sum/2) / sum)
		b.WriteString(strings.Repeat(names[i][:1], upTo-drawn))
		drawn = upTo
	}
	return b.String()
}

// Why returns `cairn why`.
func Why(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var volume string
	var top int
	cmd := out.On(&cobra.Command{
		Use:   "why NAME",
		Short: "Break down the latency of a volume's slowest requests",
		Long: `Break down the latency of a volume's slowest requests in the last minute or two, by stage:

  queue    from reading the request off the client's socket until the engine took it
  engine   in the engine, before any replica was contacted: waiting for an attach, a chunk
           allocation, an earlier write to the same blocks, or the previous flush
  network  between the gateway and the slowest replica
  store    in that replica's server: its queue and its disk
  after    after all replicas replied: waiting for an exclusion to commit, for a lease,
           or for a write that a read may have seen

These requests have finished. A message on standard error gives the age of the oldest one that
has not, and what it waits for.`,
		Example: "  cairn why db\n  cairn why db --top 5 -o json",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if (len(args) == 0) == (volume == "") {
				return command.Usagef("cairn why takes the name of one volume: see `cairn why --help`")
			}
			volume = strings.Join(args, "") + volume // one of the two is empty
			return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
				rep, err := volumeops.HeldBy(ctx, s, volume, pb.HostControlClient.SlowRequests)
				if err != nil {
					return err
				}
				return showSlow(&out, rep, top)
			})
		},
	})
	cmd.Flags().StringVar(&volume, "volume", "", "name of the volume, as an alternative to the argument")
	cmd.Flags().IntVar(&top, "top", 15, "number of requests to show")
	return command.Local(cmd, "one replaces the argument, and the other shortens the table", "volume", "top")
}

func showSlow(out *output.Flag, rep *pb.SlowRequestsReply, top int) error {
	ws, rows := []clusterops.SlowRequest{}, [][]string{}
	for _, q := range rep.Requests[:min(max(top, 0), len(rep.Requests))] {
		w := clusterops.ViewSlow(q)
		ws = append(ws, w)
		_, us := w.Stages()
		op := w.Op
		if w.FUA {
			op += "+fua"
		}
		row := []string{w.Ended, op, ids.FormatSize(w.Offset), ids.FormatSize(w.Length), command.FormatMicroseconds(w.TotalUs)}
		for _, n := range us {
			row = append(row, command.FormatMicroseconds(n))
		}
		rows = append(rows, append(row, units.Dash(w.Slowest().Host), missing(w.Replicas), drawStages(&w)))
	}
	if err := out.Show(ws, []string{"ENDED", "OP", "OFFSET", "SIZE", "TOTAL", "QUEUE", "ENGINE", "NETWORK", "STORE", "AFTER", "SLOWEST", "NO REPLY", "QUEUE ENGINE NETWORK STORE AFTER"}, rows); err != nil {
		return err
	}
	if !out.JSON() {
		command.Say("%s", clusterops.Verdict(ws))
	}
	switch age := command.FormatMicroseconds(rep.OldestUs); {
	case rep.OldestUs > 0 && rep.WaitsFor != "":
		command.Say("The oldest unfinished request has waited for %s: %s.", age, rep.WaitsFor)
	case rep.OldestUs > 0:
		command.Say("The oldest unfinished request has waited for %s.", age)
	case rep.WaitsFor != "":
		command.Say("Requests wait: %s.", rep.WaitsFor)
	}
	return nil
}

// missing lists the replicas that had not replied when a request completed.
func missing(ls []clusterops.Leg) string {
	var out []string
	for _, l := range ls {
		if !l.Answered {
			out = append(out, fmt.Sprintf("%s for %s", l.Host, command.FormatMicroseconds(l.TimeUs)))
		}
	}
	return units.Dash(strings.Join(out, ", "))
}
