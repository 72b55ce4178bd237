package backupops

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/pb"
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

func TestSalvagedVolumeIsNotRestored(t *testing.T) {
	v := &pb.Volume{Tags: map[string]string{volumeops.RestoredFrom: "a@1", volumeops.SalvagedTag: "a@1"}}
	if err := checkRestored("volume b", "a@1", v); err == nil || !strings.Contains(err.Error(), "with losses") {
		t.Errorf("after a salvage: %v", err)
	}
	v.Tags[volumeops.RestoredFrom] = "a@2"
	if err := checkRestored("volume b", "a@2", v); err != nil {
		t.Errorf("after a later restore in place: %v", err)
	}
}
