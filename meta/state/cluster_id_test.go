package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// A cluster gets its id with state version 7, not before, and keeps it.
func TestClusterUUIDIsSetOnce(t *testing.T) {
	kv := NewMem()
	for _, step := range []struct {
		format        uint32
		offered, want string
	}{{6, "early", ""}, {7, "first", "first"}, {7, "second", "first"}} {
		Apply(kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: step.format, ClusterUuid: step.offered}}})
		if got := ClusterUUID(kv); got != step.want {
			t.Errorf("offered %q with version %d, the id is %q", step.offered, step.format, got)
		}
	}
}

func TestVolumeIDOfAnotherClusterFindsNothing(t *testing.T) {
	const own, other = "3a6be464-8258-463d-b4fe-c8bf4df02f1e", "4a6be464-8258-463d-b4fe-c8bf4df02f1e"
	kv := NewMem()
	kv.Set(uuidKey, []byte(own))
	put(kv, key(tVolume, uint64(7)), &pb.Volume{Id: 7, DeletedUnixNs: 1})
	for name, want := range map[string]bool{"id:7": true, "id:7." + own: true, "id:7." + other: false} {
		deleted, _ := deletedAmong(kv, name, func(*pb.Volume) bool { return true })
		if v := VolumeByName(kv, name); (v != nil) != want || (deleted != nil) != want {
			t.Errorf("%s finds %v, and among the deleted %v", name, v, deleted)
		}
	}
}
