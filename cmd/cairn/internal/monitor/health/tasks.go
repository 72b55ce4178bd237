package health

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file describes the progress of rebuilds, moves and backups.

// Work is a rebuild, move or backup that is running or has ended recently.
type Work struct {
	_ struct{} `doc:"a running or recent task, resync or rebuild"`

	What      string `json:"what" doc:"what it does"`
	State     string `json:"state" doc:"such as running, done, failed or broken off"`
	LeftBytes uint64 `json:"leftBytes" doc:"bytes that remain to be copied"`
	Rate      uint64 `json:"bytesPerSecond" doc:"average rate so far"`
	LeftMs    int64  `json:"leftMs" doc:"estimated time until it is complete; 0 if that is unknown"`
	TookMs    int64  `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	SaidMs    int64  `json:"estimatedMs" doc:"first estimate of the total duration; 0 if there was none"`
	Total     bool   `json:"-"` // it is the sum of all rebuilds
}

// WorkOf collects the tasks of all metadata nodes. Every node sees the same rebuilds, so those are
// taken only from the first node that reports any.
func WorkOf(nodes []MetaNode) []Work {
	out, told := []Work{}, false
	for _, n := range nodes {
		before := told
		for _, w := range n.Work {
			if w.Rebuild && before {
				continue
			}
			told = told || w.Rebuild
			out = append(out, viewWork(w))
		}
	}
	return out
}

// storeWork matches the description of a drain or rebuild. The nodes name its store only there.
var storeWork = lazy.Regexp(`^(?:drain|rebuild) of store ([0-9a-f]{8}) `)

// WithoutRemovedStores drops the running work of stores that no longer exist. The nodes notice a
// removal only at their next sample.
func WithoutRemovedStores(all []Work, hosts []Host) []Work {
	exists := map[string]bool{}
	for _, h := range hosts {
		for _, s := range h.Stores {
			exists[s.ID[:8]] = true
		}
	}
	return slices.DeleteFunc(all, func(w Work) bool {
		m := storeWork().FindStringSubmatch(w.What)
		return w.State == "running" && m != nil && !exists[m[1]]
	})
}

// Summarized leaves out the running work of single stores if there is a total, which is more recent.
func Summarized(all []Work) []Work {
	total := slices.ContainsFunc(all, func(w Work) bool { return w.Total })
	return slices.DeleteFunc(slices.Clone(all), func(w Work) bool { return total && w.State == "running" && storeWork().MatchString(w.What) })
}

// RebuildTotal converts the metadata leader's sum of all rebuilds.
func RebuildTotal(sum *pb.Work) Work {
	w := viewWork(sum)
	w.Total = true
	return w
}

func viewWork(w *pb.Work) Work {
	return Work{What: w.What, State: w.State, LeftBytes: w.LeftBytes, Rate: w.BytesPerSecond, LeftMs: w.LeftMs, TookMs: w.TookMs, SaidMs: w.EstimatedMs}
}

// Outlook describes when a task will end or, once it has, how long it took compared with the
// estimate.
func (w Work) Outlook(now time.Time) string {
	span := func(ms int64) time.Duration { return (time.Duration(ms) * time.Millisecond).Round(time.Second) }
	switch {
	case w.State == "running" && w.LeftMs > 0:
		return fmt.Sprintf("%s left at %s/s, ends in about %v, at %s", ids.FormatSize(w.LeftBytes), ids.FormatSize(w.Rate), span(w.LeftMs), now.Add(span(w.LeftMs)).Format(time.TimeOnly))
	case w.State == "running" && w.LeftBytes > 0:
		return ids.FormatSize(w.LeftBytes) + " left, time unknown"
	case w.State == "running":
		return "no estimate yet"
	case w.State == "done" && w.SaidMs > 0:
		return fmt.Sprintf("took %v (estimated: %v)", span(w.TookMs), span(w.SaidMs))
	}
	return fmt.Sprintf("took %v", span(w.TookMs))
}
