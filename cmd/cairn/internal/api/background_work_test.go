package api

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
)

func TestBackgroundWorkInStatus(t *testing.T) {
	now := time.Unix(100_000, 0)
	rebuilds := []history.Rebuild{
		{Volume: "db", Host: "h1", State: "done", Began: 99_000, TookMs: 50_000},
		{Volume: "short", Host: "h1", State: "done", Began: 99_000, TookMs: 3000},
		{Volume: "long ago", Host: "h1", State: "done", Began: 90_000, TookMs: 50_000},
		{Store: "0123456789", Host: "h2", Lost: true, State: "running", Began: 1, LeftBytes: 7},
	}
	tasks := []Task{{State: "running"}, {State: "running", Progress: &Progress{What: "backing up db", DoneBytes: 1, TotalBytes: 10, LeftMs: -1}}}
	var got []string
	for _, w := range workOf(rebuilds, tasks, now) {
		got = append(got, fmt.Sprint(w.What, " ", w.LeftBytes, w.LeftMs))
	}
	if want := []string{"rebuild of store 01234567 of h2 7 0", "backing up db 9 0", "resync of volume db on h1 0 0"}; !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
