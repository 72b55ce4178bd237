package volume

import (
	"testing"
	"time"
)

// A replica that replies far more slowly than its peers for ten seconds is excluded. One that is
// only slightly slower is not.
func TestSlowReplicaIsExcluded(t *testing.T) {
	for _, c := range []struct {
		took time.Duration
		out  bool
	}{{500 * time.Millisecond, true}, {40 * time.Millisecond, false}} {
		w := filled(t, 1, 4)
		w.until("idle", w.idle)
		for range 12 {
			for _, r := range w.e.replicas {
				took := 2 * time.Millisecond
				if r.index == 2 {
					took = c.took
				}
				for range lagSamples {
					r.latency.add(took)
				}
			}
			w.e.out, w.e.now = &w.out, w.e.now+lagWindow
			w.now = max(w.now, w.e.now)
			w.e.watchLag()
		}
		if r := w.e.replicas[2]; r.excluding != c.out {
			t.Errorf("answers in %v: excluding %v", c.took, r.excluding)
		}
	}
}

func TestLatencyOfAYieldingStoreIsNotCounted(t *testing.T) {
	w := filled(t, 1, 4)
	w.until("idle", w.idle)
	w.stores[2].yielding = true
	for _, r := range w.e.replicas {
		r.latency = latencyWindow{}
	}
	w.write(0, 9)
	w.until("idle", w.idle)
	if others, yielding := w.e.replicas[0].latency.n, w.e.replicas[2].latency.n; others == 0 || yielding != 0 {
		t.Errorf("%d samples of the yielding store, and %d of another", yielding, others)
	}
}
