package volume

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

// A replica that replies far more slowly than its peers is excluded, at any rate of requests. One that
// is only slightly slower is not, nor is one that says that it has yielded to another volume.
func TestSlowReplicaIsExcluded(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		kind          wire.Kind
		took, pause   time.Duration
		yielding, out bool
	}{
		{wire.Write, 500 * ms, 0, false, true}, {wire.Flush, 250 * ms, 0, false, true}, {wire.Flush, 250 * ms, 3 * time.Second, false, true},
		{wire.Write, 40 * ms, 0, false, false}, {wire.Flush, 40 * ms, 0, false, false}, {wire.Write, 500 * ms, 0, true, false},
	} {
		x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
			if i == 2 && (q.Kind == wire.Write && c.kind == wire.Write || waitsForDisk(q) && c.kind == wire.Flush) {
				return c.took
			}
			return 0
		})
		x.stores[2].yielding = c.yielding
		x.run(13*max(c.pause, lagWindow), x.commits(c.pause, new(time.Duration)))
		if out := !x.vol.Members[2].InSync; out != c.out || !x.vol.Members[0].InSync || !x.vol.Members[1].InSync {
			x.fail("%+v: excluded: %v", c, out)
		}
	}
}

// Reads leave a local replica that is slow only in reads, and return when it has recovered. If all
// replicas are slow, they stay local.
func TestSlowReaderIsAvoided(t *testing.T) {
	slow := []int{0}
	x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
		if q.Kind == wire.Read && slices.Contains(slow, i) {
			return 700 * time.Millisecond
		}
		return 0
	})
	localShare := func() float64 {
		guest := x.commits(time.Second, new(time.Duration))
		x.run(lagRest+20*time.Second, guest)
		all, local := x.e.BlocksRead()
		x.run(20*time.Second, guest)
		allNow, localNow := x.e.BlocksRead()
		return float64(localNow-local) / float64(allNow-all)
	}
	if share := localShare(); share > 0.01 || !x.allInSync() {
		x.fail("the slow replica served %.2f of the reads", share)
	}
	for _, slow = range [][]int{nil, {0, 1, 2}} {
		if share := localShare(); share < 0.8 {
			x.fail("with %v slow, the local replica served %.2f of the reads", slow, share)
		}
	}
}

// A replica is reported while it stays slower than its peers: not after one stall, nor if all are slow.
func TestSlowReaderIsReported(t *testing.T) {
	var slow []int
	x := withLatency(filled(t, 1, 4), func(i int, q *wire.Request) time.Duration {
		if q.Kind == wire.Read && slices.Contains(slow, i) {
			return 300 * time.Millisecond
		}
		return 0
	})
	guest := x.commits(time.Second, new(time.Duration))
	for _, c := range []struct {
		slow     []int
		lasts    time.Duration
		reported int
	}{
		{[]int{0}, 3 * time.Second, 0}, {nil, 25 * time.Second, 0}, {[]int{0}, 20 * time.Second, 0}, {[]int{0}, 20 * time.Second, 1},
		{nil, lagRest, 0}, {[]int{0, 1, 2}, 45 * time.Second, 0},
	} {
		slow = c.slow
		x.run(c.lasts, guest)
		got := x.e.SlowReaders()
		if len(got) != c.reported || c.reported > 0 && (got[0].Store != x.stores[0].id || got[0].Took < 300*time.Millisecond || got[0].Network) {
			x.fail("%+v: reported %+v", c, got)
		}
	}
}
