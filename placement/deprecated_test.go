package placement

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

func TestDeprecatedExplain(t *testing.T) {
	plan, err := PlaceChunks(ChunkRequest{Count: 1, Replicas: 1, ChunkBytes: 1 << 20, PreferHost: "a", Stores: []Store{
		{ID: ids.StoreID{1}, Host: "a", Up: true, CapacityBytes: 64 << 20},
		{ID: ids.StoreID{2}, Host: "b", Up: true, CapacityBytes: 1000, UsedBytes: 999},
		{ID: ids.StoreID{3}, Host: "c", Up: true, Drained: true, CapacityBytes: 1 << 30},
	}})
	if err != nil || plan.Request.PreferHost != "a" {
		t.Fatalf("got %+v, %v", plan, err)
	}
	for _, want := range []string{"local", "64.0 MiB", "full", "fresh, drained", "1 B"} {
		if text := plan.Explain(); !strings.Contains(text, want) {
			t.Fatalf("%q is missing from\n%s", want, text)
		}
	}
}

func TestDeprecatedFleetAndQueue(t *testing.T) {
	f := NewFleet()
	i, err := f.Add(Machine{Name: "a", Capacity: Amounts{100, 100}, Promised: Percents{200, 200}, Overcommit: Percents{0, 150}})
	if err != nil {
		t.Fatal(err)
	}
	if got := f.Limit(i); got != (Amounts{200, 150}) {
		t.Fatalf("limit: %v", got)
	}
	var policy Policy
	if s := NewScheduler(f, policy, 0, 7); s.Seed != 7 {
		t.Fatalf("seed: %d", s.Seed)
	}
	var q Queue
	if err := q.Push(&Job{Name: "j"}, 0); err != nil || q.Len() != 1 {
		t.Fatalf("%d jobs wait: %v", q.Len(), err)
	}
}
