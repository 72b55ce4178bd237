package fifo

import (
	"slices"
	"testing"
)

func TestQueueKeepsOrderAndReleasesItems(t *testing.T) {
	var q Queue[int]
	added, taken := 0, 0
	for _, step := range []struct{ add, take int }{{1, 1}, {9, 2}, {3, 6}, {1, 5}} {
		for range step.add {
			added++
			q.Add(added)
		}
		for range step.take {
			taken++
			if got := q.Take(); got != taken || q.Len() != added-taken || slices.Contains(q.items[:cap(q.items)], got) {
				t.Fatalf("item %d of %d is %d, and leaves %+v", taken, added, got, q)
			}
		}
	}
}
