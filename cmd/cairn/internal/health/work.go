package health

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Work is a rebuild, a move or a backup that runs, or has ended lately.
type Work struct {
	What      string `json:"what"`
	State     string `json:"state"` // running, done, failed, broken off, unknown
	LeftBytes uint64 `json:"leftBytes"`
	Rate      uint64 `json:"bytesPerSecond"`
	LeftMs    int64  `json:"leftMs"` // by the pace so far; 0: not known, or over
	TookMs    int64  `json:"tookMs"`
	SaidMs    int64  `json:"estimatedMs"` // what the first estimate was for the whole; 0: there was none
}

// WorkOf gathers what metadata nodes tell of: each one's tasks, and rebuilds as the first one
// has seen them that has seen any.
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

func viewWork(w *pb.Work) Work {
	return Work{What: w.What, State: w.State, LeftBytes: w.LeftBytes, Rate: w.BytesPerSecond, LeftMs: w.LeftMs, TookMs: w.TookMs, SaidMs: w.EstimatedMs}
}

// Outlook says when it ends, or how right its estimate was.
func (w Work) Outlook(now time.Time) string {
	span := func(ms int64) time.Duration { return (time.Duration(ms) * time.Millisecond).Round(time.Second) }
	switch {
	case w.State == "running" && w.LeftMs > 0:
		return fmt.Sprintf("%s left at %s/s, ends in about %v, at %s", ids.FormatSize(w.LeftBytes), ids.FormatSize(w.Rate), span(w.LeftMs), now.Add(span(w.LeftMs)).Format(time.TimeOnly))
	case w.State == "running":
		return "its end is not known yet"
	case w.State == "done" && w.SaidMs > 0:
		return fmt.Sprintf("took %v, estimated were %v", span(w.TookMs), span(w.SaidMs))
	}
	return fmt.Sprintf("took %v", span(w.TookMs))
}
