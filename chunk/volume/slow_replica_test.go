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
