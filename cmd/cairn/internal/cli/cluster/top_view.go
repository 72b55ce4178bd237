// This file draws the screen of `cairn top`.

package cluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/term"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// topOrders returns the figure by which each order sorts, the highest first.
var topOrders = map[string]func(history.Rate) float32{
	"iops":       func(r history.Rate) float32 { return r.Reads + r.Writes },
	"throughput": func(r history.Rate) float32 { return r.ReadBytes + r.WriteBytes },
	"latency":    func(r history.Rate) float32 { return max(r.ReadUs, r.WriteUs) },
	"name":       func(history.Rate) float32 { return 0 },
}

// topView is what `cairn top` lists, and in which order.
type topView struct {
	hosts bool
	order string
}

// press changes the view. An order's key is its first letter.
func (v *topView) press(key byte) {
	v.hosts = v.hosts != (key == 'h')
	for order := range topOrders {
		if order[0] == key {
			v.order = order
		}
	}
}

func (v *topView) lines(sample topSample) []topLine {
	lines := append([]topLine{}, sample.volumes...)
	if v.hosts {
		lines = append([]topLine{}, sample.hosts...)
	}
	figure := topOrders[v.order]
	slices.SortFunc(lines, func(a, b topLine) int {
		return cmp.Or(cmp.Compare(figure(b.Rate), figure(a.Rate)), cmp.Compare(a.Volume, b.Volume), cmp.Compare(a.Host, b.Host))
	})
	return lines
}

func (v *topView) header() []string {
	figures := []string{"READS/S", "READ", "LATENCY", "WRITES/S", "WRITTEN", "LATENCY"}
	if v.hosts {
		return slices.Concat([]string{"HOST"}, figures, []string{"STATE", "P99"})
	}
	return slices.Concat([]string{"VOLUME"}, figures, []string{"HEALTH", "P99", "HOST"})
}

func (v *topView) rows(lines []topLine) (rows [][]string) {
	latency := func(us float32) string { return command.FormatMicroseconds(uint64(us)) }
	for _, l := range lines {
		row := []string{cmp.Or(l.Volume, l.Host), fmt.Sprintf("%.0f", l.Reads), perSecond(l.ReadBytes), latency(l.ReadUs),
			fmt.Sprintf("%.0f", l.Writes), perSecond(l.WriteBytes), latency(l.WriteUs), l.Health, latency(max(l.ReadP99Us, l.WriteP99Us))}
		if !v.hosts {
			row = append(row, l.Host)
		}
		rows = append(rows, row)
	}
	return rows
}

func perSecond(bytes float32) string { return ids.FormatSize(uint64(bytes)) + "/s" }

// follow redraws the screen after each sample and each key, until ctx ends.
func (v *topView) follow(ctx context.Context, sampler *topSampler, keys <-chan byte) error {
	type result struct {
		sample topSample
		err    error
	}
	results := make(chan result, 1)
	measure := func() {
		sample, err := sampler.next(ctx)
		results <- result{sample, err}
	}
	go measure()
	var last *topSample
	for {
		select {
		case key := <-keys:
			v.press(key)
		case r := <-results:
			if r.err != nil {
				return r.err
			}
			last = &r.sample
			go measure()
		}
		if last == nil {
			continue
		}
		if err := v.draw(*last); err != nil {
			return err
		}
	}
}

// topMargin is the number of the screen's lines that are not rows.
const topMargin = 5

func (v *topView) draw(sample topSample) error {
	_, height, err := term.GetSize(int(os.Stdout.Fd()))
	if err != nil {
		return err
	}
	sum, lines := sample.total, v.lines(sample)
	fmt.Print("\x1b[H\x1b[J") // clear the screen
	fmt.Printf("%s  %s in use  reads %.0f/s %s  writes %.0f/s %s\n", time.Unix(sum.At, 0).Format(time.TimeOnly), units.Count(len(sample.volumes), "volume"),
		sum.Reads, perSecond(sum.ReadBytes), sum.Writes, perSecond(sum.WriteBytes))
	fmt.Printf("sorted by %s; keys: h hosts or volumes, i iops, t throughput, l latency, n name, q quit\n\n", v.order)
	return output.Table(v.header(), v.rows(lines[:min(len(lines), max(0, height-topMargin))]))
}
