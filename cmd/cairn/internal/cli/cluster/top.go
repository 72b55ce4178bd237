// This file implements `cairn top`.

package cluster

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
)

// topLine is one volume in the JSON output of `cairn top`.
type topLine struct {
	Volume string `json:"volume"`
	Health string `json:"health"`
	history.Rate
}

// Top returns `cairn top`.
func Top(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var every time.Duration
	var chunks bool
	cmd := out.On(&cobra.Command{
		Use: "top [--chunks [VOLUME]]", Short: "Show live IOPS, throughput and latency of attached volumes", Args: cobra.MaximumNArgs(1),
		Long: `Show the IOPS, throughput and latency of attached volumes, busiest first, until you press q or
Ctrl-C. With -o json, or if standard output is not a terminal, the command prints one sample
and exits.

With --chunks, it lists the hottest chunks of the busiest volumes, or of one volume. The figures are
bytes read and written, with a half-life of ten minutes.`,
		Example: "  cairn top\n  cairn top -o json | jq '.[0]'\n  cairn top --chunks db",
		RunE: func(cmd *cobra.Command, args []string) error {
			if chunks {
				return c.With(cmd.Context(), command.Wait, func(ctx context.Context, s *admin.Session) error {
					return showHeat(ctx, s, strings.Join(args, ""), &out)
				})
			}
			if len(args) > 0 {
				return command.Usagef("a volume name requires --chunks; for one volume's statistics, run `cairn volume stats %s`", ids.ShellWord(args[0]))
			}
			live := !out.JSON() && term.IsTerminal(int(os.Stdout.Fd()))
			return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
				if !live {
					return top(ctx, s, &out, every, false)
				}
				return untilQuitKey(ctx, func(ctx context.Context) error { return top(ctx, s, &out, every, true) })
			})
		},
	})
	units.SpanVar(cmd.Flags(), &every, "every", 2*time.Second, "sampling interval")
	cmd.Flags().BoolVar(&chunks, "chunks", false, "list the hottest chunks instead")
	return cmd
}

func showHeat(ctx context.Context, s *admin.Session, volume string, out *output.Flag) error {
	heat, err := s.Volumes().Heat(ctx, volume)
	if err != nil {
		return err
	}
	if !heat.Known {
		command.Say("the metadata leader runs an older release that does not report chunk usage")
	}
	var rows [][]string
	for _, v := range heat.Volumes {
		for _, c := range v.Chunks {
			rows = append(rows, []string{v.Volume, fmt.Sprint(c.Offset), ids.FormatSize(c.Read), ids.FormatSize(c.Written)})
		}
	}
	return out.Show(heat, []string{"VOLUME", "OFFSET", "READ", "WRITTEN"}, rows)
}

func top(ctx context.Context, s *admin.Session, out *output.Flag, every time.Duration, live bool) error {
	before, err := s.Cluster().Activity(ctx)
	for at := time.Now(); err == nil; {
		if err := linux.Sleep(ctx, max(every, 100*time.Millisecond)); err != nil {
			return err
		}
		var now *admin.Activity
		if now, err = s.Cluster().Activity(ctx); err != nil {
			return err
		}
		took := time.Since(at)
		at = time.Now()
		var health map[string]string
		if health, err = s.Volumes().AttachedHealth(ctx); err != nil {
			return err
		}
		lines := busiest(health, before.Counts, now.Counts, took)
		if before = now; !live {
			return out.Show(lines, topHeader, topRows(lines, len(lines)))
		}
		_, height, terr := term.GetSize(int(os.Stdout.Fd()))
		if terr != nil {
			return terr
		}
		fmt.Print("\x1b[H\x1b[J") // clear the screen
		sum := total(lines)
		fmt.Printf("%s  %s in use  reads %.0f/s %s/s  writes %.0f/s %s/s\n\n", at.Format(time.TimeOnly), units.Count(len(lines), "volume"), sum.Reads, ids.FormatSize(uint64(sum.ReadBytes)), sum.Writes, ids.FormatSize(uint64(sum.WriteBytes)))
		err = output.Table(topHeader, topRows(lines, max(0, height-5)))
	}
	return err
}

var topHeader = []string{"VOLUME", "READS/S", "READ", "LATENCY", "WRITES/S", "WRITTEN", "LATENCY", "HEALTH"}

func topRows(lines []topLine, most int) (rows [][]string) {
	for _, l := range lines[:min(most, len(lines))] {
		rows = append(rows, []string{l.Volume, fmt.Sprintf("%.0f", l.Reads), ids.FormatSize(uint64(l.ReadBytes)) + "/s", command.FormatMicroseconds(uint64(l.ReadUs)),
			fmt.Sprintf("%.0f", l.Writes), ids.FormatSize(uint64(l.WriteBytes)) + "/s", command.FormatMicroseconds(uint64(l.WriteUs)), l.Health})
	}
	return rows
}

func total(lines []topLine) (sum history.Rate) {
	for _, l := range lines {
		sum.Reads, sum.Writes = sum.Reads+l.Reads, sum.Writes+l.Writes
		sum.ReadBytes, sum.WriteBytes = sum.ReadBytes+l.ReadBytes, sum.WriteBytes+l.WriteBytes
	}
	return sum
}

// busiest returns the attached volumes, sorted by IOPS in descending order. A volume whose host is
// unreachable is listed with its health and no requests.
func busiest(health map[string]string, before, now map[string]history.Counts, took time.Duration) []topLine {
	lines := []topLine{}
	for _, name := range slices.Sorted(maps.Keys(health)) {
		was, seen := before[name]
		if !seen {
			was = now[name] // attached since the previous sample
		}
		lines = append(lines, topLine{name, health[name], now[name].Since(was, time.Now().Unix(), took.Seconds())})
	}
	slices.SortStableFunc(lines, func(a, b topLine) int {
		return cmp.Or(cmp.Compare(b.Reads+b.Writes, a.Reads+a.Writes), strings.Compare(a.Volume, b.Volume))
	})
	return lines
}
