package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestDeprecatedWaste(t *testing.T) {
	kv, id := NewMem(), make([]byte, 16)
	Waste(kv, id, 7, 9)
	if got := WasteOf(kv, id); len(got) != 1 || got[0].VolumeId != 7 || got[0].ChunkId != 9 || !HasWaste(kv, id, 7, 9) || HasWaste(kv, id, 7, 8) {
		t.Fatalf("got %v", got)
	}
}

func TestDeprecatedNeedsCare(t *testing.T) {
	if kv := NewMem(); NeedsCare(kv, &pb.Volume{}) || !NeedsCare(kv, &pb.Volume{Members: []*pb.Member{{Store: make([]byte, 16)}}}) {
		t.Fatalf("want care only for the volume with a member that is out of sync")
	}
}

func TestDeprecatedMark(t *testing.T) {
	kv := NewMem()
	kv.Set(new(Restorer).Mark())
	if got := lostIDs(kv); len(got) != 1 {
		t.Fatalf("lost ids: %v", got)
	}
}
