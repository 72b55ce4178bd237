package admin

import (
	"slices"
	"testing"
)

func TestLostRangesAreJoinedAndBounded(t *testing.T) {
	var l losses
	for _, off := range []uint64{30, 10, 1 << 30, 20, 10, 60} {
		l.add(LostRange{Backup: "a@1", Offset: off, Length: 10})
	}
	l.add(LostRange{Backup: "b@1", Offset: 40, Length: 10})
	far := []LostRange{{"a@1", 1 << 30, 10, false}, {"b@1", 40, 10, false}}
	if got := l.bounded(3); !slices.Equal(got, append([]LostRange{{"a@1", 10, 60, true}}, far...)) {
		t.Errorf("three ranges: %v", got)
	}
	if got := l.bounded(4); !slices.Equal(got, append([]LostRange{{"a@1", 10, 30, false}, {"a@1", 60, 10, false}}, far...)) {
		t.Errorf("all ranges: %v", got)
	}
}
