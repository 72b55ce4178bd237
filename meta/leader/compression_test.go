package leader

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestShareUnplaced(t *testing.T) {
	type store struct {
		host           string
		capacity, free float64
	}
	for want, stores := range map[string][]store{
		"[]":            nil,
		"[120]":         {{"a", 800, 800}},
		"[40 40 40]":    {{"a", 800, 800}, {"b", 800, 800}, {"c", 400, 400}},
		"[10 30 40 40]": {{"a", 100, 100}, {"a", 300, 300}, {"b", 400, 400}, {"c", 400, 400}},
		"[0 10 55 55]":  {{"a", 400, 0}, {"b", 400, 10}, {"c", 400, 400}, {"d", 400, 400}},
	} {
		var sharers []sharer
		var shares []*pb.ThickShare
		for i, s := range stores {
			shares = append(shares, &pb.ThickShare{})
			sharers = append(sharers, sharer{shares[i], s.host, s.capacity, s.free})
		}
		shareUnplaced(sharers, 120)
		var got []uint64
		for _, s := range shares {
			got = append(got, s.UnplacedBytes)
		}
		if fmt.Sprint(got) != want {
			t.Errorf("%v get %v, want %s", stores, got, want)
		}
	}
}

func TestHeldSpaceIsFreeOnlyForThickVolumes(t *testing.T) {
	u := &pb.StoreUsage{CapacityBytes: 100, LiveBytes: 50, HeldBytes: 45, RoomBytes: new(uint64)}
	for thick, want := range map[bool][2]uint64{false: {95, 50}, true: {50, 95}} {
		if u := usageFor(&pb.Volume{Thick: thick}, u); inUse(u) != want[0] || spaceOf(u).Limit != want[1] {
			t.Errorf("thick %t: %d in use, and a limit of %d", thick, inUse(u), spaceOf(u).Limit)
		}
	}
}

func TestChunksCountWithTheirStoresRatio(t *testing.T) {
	v, store := &pb.Volume{ChunkBytes: 10}, make([]byte, 16)
	b := &beat{usage: map[string]*pb.StoreUsage{string(store): {CapacityBytes: 100, LiveBytes: 60, SavedBytes: 60}},
		contents: contentsOf([]*pb.StoreContents{{Store: store, Chunks: 14}})}
	space := New(Config{}).space(b, store, v)
	if space.Expected != 5 { // half of two unwritten chunks, at 2 : 1
		t.Errorf("%d bytes are expected", space.Expected)
	}
	move, stores := &pb.ChunkMove{From: store, StoredBytes: 10}, []StoreView{{Space: space}}
	if plain, encrypted := occupiedBy(v, move, stores), occupiedBy(&pb.Volume{WrappedBy: "k"}, move, stores); plain != 5 || encrypted != 10 {
		t.Errorf("a chunk takes %d bytes, and %d if it is encrypted", plain, encrypted)
	}
}
