package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// stop makes the store fail every request, while its connection stays open.
func (s *memStore) stop(k status.Kind) {
	s.tamper = func(q *wire.Request, r *wire.Reply) {
		*r = wire.Reply{Kind: q.Kind, ID: q.ID, Status: k, Detail: "the store has stopped"}
	}
}

// atRest waits until no flush or announcement is left that would find a stopped store.
func (w *world) atRest() *world {
	w.flush()
	w.until("flushed", w.idle)
	w.settleFor(3 * w.e.cfg.Flush)
	return w
}

// degraded returns a volume at rest whose last member has missed a write, so that no other can be excluded.
func degraded(t *testing.T) *world {
	w := filled(t, 1, 4)
	w.fall(2)
	w.write(1, 9)
	w.until("written", w.idle)
	return w.atRest()
}

// repairs each begin a repair of a degraded volume, and return a function that reports its end.
var repairs = map[string]func(*world) func() bool{
	"join": func(w *world) func() bool {
		w.fall(2)
		return func() bool { return w.vol.Members[2].InSync }
	},
	"rebuild": func(w *world) func() bool {
		w.stores, w.spare = append(w.stores, newMemStore(3)), []int{3}
		w.drainStore(2)
		return func() bool { return w.left[2] }
	},
}

func TestRepairAvoidsStoppedSource(t *testing.T) {
	for name, begin := range repairs {
		for _, k := range []status.Kind{status.IO, status.Shutdown} {
			t.Run(name+"/"+k.String(), func(t *testing.T) {
				w := degraded(t)
				w.stores[0].stop(k)
				done := begin(w)
				if w.settleFor(5 * time.Second); !done() {
					w.fail("the repair has not finished")
				}
				w.must(1, 9)
			})
		}
	}
}

func TestIdleVolumeExcludesStoppedStore(t *testing.T) {
	for _, k := range []status.Kind{status.IO, status.Shutdown, status.NotFound} {
		w := filled(t, 1, 4).atRest()
		w.stores[0].stop(k)
		if w.settleFor(2 * damageEvery); w.vol.Members[0].InSync {
			w.fail("a store that replies %q is still in sync", k)
		}
	}
}

// A local store answers pings itself. Its error does not show that it can stand in for another.
func TestStoppedStoreDoesNotJustifyExclusion(t *testing.T) {
	w := filled(t, 1, 4).atRest()
	w.stores[0].stop(status.IO)
	w.fall(2)
	if w.settleFor(5 * time.Second); !w.vol.Members[2].InSync {
		w.fail("the exclusion has left one replica that works")
	}
}

func TestStoppedStoreDoesNotJustifyExclusionByAttach(t *testing.T) {
	w := filled(t, 1, 4).atRest()
	w.stores[0].tamper = func(*wire.Request, *wire.Reply) { w.stores[0].stop(status.IO) } // after the seal
	w.stores[1].up, w.stores[2].up = false, false
	w.attach()
	if w.settleFor(5 * time.Second); !w.vol.Members[1].InSync || !w.vol.Members[2].InSync {
		w.fail("the exclusion has left no replica that works")
	}
}
