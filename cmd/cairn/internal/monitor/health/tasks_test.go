package health

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// Every metadata node reports a rebuild, which is listed once. A backup is reported only by the
// node that runs it.
func TestTasksAreListedOnce(t *testing.T) {
	rebuild := &pb.Work{Rebuild: true, What: "rebuild", State: "running", LeftBytes: 3 << 30, BytesPerSecond: 32 << 20, LeftMs: 96_000}
	early := &pb.Work{Rebuild: true, What: "move", State: "running"}
	if got := (Work{State: "running", LeftBytes: 1 << 30}).Outlook(time.Now()); got != "1 GiB left, time unknown" {
		t.Errorf("without a rate: %q", got)
	}
	backup := &pb.Work{What: "backup", State: "done", TookMs: 50_000, EstimatedMs: 40_200}
	var got []string
	for _, w := range WorkOf([]MetaNode{{}, {Work: []*pb.Work{rebuild, early}}, {Work: []*pb.Work{rebuild, backup}}}) {
		got = append(got, w.What+": "+w.Outlook(time.Date(2030, 1, 1, 12, 0, 0, 0, time.UTC)))
	}
	want := []string{"rebuild: 3 GiB left at 32 MiB/s, ends in about 1m36s, at 12:01:36", "move: no estimate yet", "backup: took 50s (estimated: 40s)"}
	if !slices.Equal(got, want) {
		t.Errorf("%q, want %q", got, want)
	}
}
