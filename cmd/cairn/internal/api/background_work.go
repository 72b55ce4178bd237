// This file reports rebuilds and long-running tasks to `cairn status`.

package api

import (
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
	"github.com/cairnstore/cairn/proto/pb"
)

// Finished work is reported for workRetention, if it took at least workMinDuration.
const (
	workRetention   = time.Hour
	workMinDuration = 10 * time.Second
	maxWork         = 20 // entries; running work comes first
)

// Work returns the rebuilds that this node observes, and its own tasks that copy data.
func (s *Server) Work() []*pb.Work {
	return workOf(s.rates.Rebuilds(), s.tasks.list(func(t *Task) bool { return t.Progress != nil && t.ID > firstRequestID }), time.Now())
}

func workOf(rebuilds []history.Rebuild, tasks []Task, now time.Time) []*pb.Work {
	var running, over []*pb.Work
	add := func(began time.Time, w *pb.Work) {
		switch took := time.Duration(w.TookMs) * time.Millisecond; {
		case w.State == "running":
			running = append(running, w)
		case took >= workMinDuration && now.Sub(began)-took < workRetention:
			over = append(over, w)
		}
	}
	for _, r := range rebuilds {
		add(time.Unix(r.Began, 0), &pb.Work{Rebuild: true, What: describeRebuild(r), State: r.State, LeftBytes: r.LeftBytes, BytesPerSecond: r.Rate, LeftMs: r.LeftMs, TookMs: r.TookMs, EstimatedMs: r.SaidMs})
	}
	for _, t := range tasks {
		if p := t.Progress; p != nil {
			w := &pb.Work{What: p.What, State: t.State, BytesPerSecond: uint64(p.Rate), TookMs: p.TookMs, EstimatedMs: p.SaidMs}
			if t.State == "running" {
				w.LeftBytes, w.LeftMs = uint64(max(0, p.TotalBytes-p.DoneBytes)), max(0, p.LeftMs)
			}
			add(t.Began, w)
		}
	}
	all := slices.Concat(running, over)
	return all[:min(len(all), maxWork)]
}

func describeRebuild(r history.Rebuild) string {
	switch {
	case r.Volume != "":
		return fmt.Sprintf("resync of volume %s on %s", r.Volume, r.Host)
	case r.Lost:
		return fmt.Sprintf("rebuild of store %.8s of %s", r.Store, r.Host)
	}
	return fmt.Sprintf("drain of store %.8s of %s", r.Store, r.Host)
}
