package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// After a failover, the replica on the dead host is replaced without waiting for the grace period.
func TestPlacementHintReplacesOfflineReplica(t *testing.T) {
	for seed := range uint64(10) {
		w := filled(t, seed, 4)
		w.grace = 1000 * time.Hour
		w.stores = append(w.stores, newMemStore(3))
		w.spare = []int{3}
		w.serving()
		w.fall(2)
		w.write(1, 77)
		w.until("excluded", func() bool { return !w.vol.Members[2].InSync && w.idle() })
		w.step(&Hints{Moves: []*pb.ChunkWish{{Index: w.chunks[0].Index, From: w.stores[2].id[:], To: w.stores[3].id[:]}}})
		if w.settleFor(time.Minute); !w.moved() {
			w.fail("the replica was not replaced")
		}
		w.fall(0)
		w.fall(1)
		w.must(1, 77)
	}
}

// The blocks that a clone reads from its origin count for the origin's replica.
func TestLocalReadsOfAClone(t *testing.T) {
	_, w, want := cloned(t, 1)
	w.write(0, 5)
	w.until("written", w.idle)
	w.fall(3) // the origin's replica on this host
	w.reads(ids.BlockSize, 4*ids.BlockSize, want)
	if all, local := w.e.BlocksRead(); all != 4 || local != 0 {
		t.Errorf("%d of %d blocks count as local, want 0 of 4", local, all)
	}
}
