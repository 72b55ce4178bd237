package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func hostWithUsage(u *pb.StoreUsage) Host {
	u.CapacityBytes, u.Condition, u.State = 1000, pb.StoreUsage_OK, "ok"
	return ViewHost(&pb.HostState{Host: &pb.Host{Name: "h"}, Up: true, Stores: []*pb.StoreState{{Store: &pb.Store{Id: make([]byte, 16)}, Usage: u, Up: true}}})
}

func TestOvercommittedStoreWarnsEarly(t *testing.T) {
	for _, c := range []struct {
		occupied, missing uint64
		want              string
	}{{700, 400, ""}, {750, 0, Notice}, {750, 400, Warning}, {950, 400, Critical}} {
		h := hostWithUsage(&pb.StoreUsage{LiveBytes: c.occupied, SavedBytes: 200 + c.missing, MissingBytes: c.missing, RoomBytes: new(1000 - c.occupied)})
		var got Finding
		for _, got = range storeSpaceHealth(h, h.Stores[0], 0) {
		}
		if got.Severity != c.want || c.want != "" && strings.Contains(got.Means, "overwrites of compressed blocks") != (c.missing > 0) {
			t.Errorf("%+v: %+v", c, got)
		}
	}
}

func TestSavingsOf(t *testing.T) {
	hosts := []Host{hostWithUsage(&pb.StoreUsage{LiveBytes: 600, SavedBytes: 700, MissingBytes: 300}), hostWithUsage(&pb.StoreUsage{LiveBytes: 100})}
	if got := SavingsOf(hosts); got != (Savings{Ratio: 2, Saved: 700, Missing: 300}) || hosts[0].Stores[0].Live != 1300 || SavingsOf(nil).Ratio != 1 {
		t.Errorf("%+v, with %d bytes stored", got, hosts[0].Stores[0].Live)
	}
}

func TestSpareSpaceOfThinStoresIsWritable(t *testing.T) {
	var hosts []Host
	for _, spare := range []uint64{300, 0} {
		hosts = append(hosts, hostWithUsage(&pb.StoreUsage{RoomBytes: new(100 + spare), RoomBelow: true, FileSystem: 1, FileSystemRoomBytes: 100, SpareBytes: spare}))
	}
	if got := SpaceAt(hosts, 1, "").Writable; got != 400 {
		t.Errorf("%d bytes are writable", got)
	}
}
