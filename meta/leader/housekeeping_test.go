package leader

import (
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// The leader takes store marks from heartbeats. A store that is not admitted yet, or whose version
// has no runs, has none.
func TestMarksComeFromHeartbeats(t *testing.T) {
	tn := New(Config{})
	tn.recordHeartbeat(&pb.RenewRequest{Host: "host-1", Usage: []*pb.StoreUsage{{Store: storeID(1), Run: 7, Lsn: 40, Condition: pb.StoreUsage_OK}, {Store: storeID(2), Lsn: 9, Condition: pb.StoreUsage_OK}}}, attachments{}, 0)
	tn.recordHeartbeat(&pb.RenewRequest{Host: "host-1", Usage: []*pb.StoreUsage{{Store: storeID(1), Run: 7, Lsn: 41, Condition: pb.StoreUsage_OK}, {Store: storeID(2), Condition: pb.StoreUsage_OK}}}, attachments{}, 1)
	if got := tn.marks(); len(got) != 1 || got[0].Run != 7 || got[0].Lsn != 41 || string(got[0].Store) != string(storeID(1)) {
		t.Errorf("marks: %v", got)
	}
}
