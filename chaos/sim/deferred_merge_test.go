package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
)

// shortLivedSnapshots is a run under random faults that deletes each snapshot soon after taking it.
func shortLivedSnapshots(seed uint64) Config {
	const steps = 500
	s := shape{hosts: 3, replicas: 3, local: seed%2 == 0, busy: 10, flushes: 9, zeros: 10, grace: time.Hour, sealed: seed%3 == 2, think: 150 * ms}
	r := rand.New(rand.NewPCG(seed, 4))
	plan := drawFaults(r, s, steps)
	for at := 100; at < steps-20; at += 8 + r.IntN(30) {
		plan = append(plan, Fault{At: at, Kind: Snapshot}, Fault{At: at + 3 + r.IntN(8), Kind: Remove, Arg: r.Uint64N(1 << 40)})
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestDeferredMergesUnderFaults(t *testing.T) { testDeferredMerges(t, 6) }

func TestLongDeferredMergesUnderFaults(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testDeferredMerges(t, 500)
}

func testDeferredMerges(t *testing.T, seeds int) {
	reached := runShaped(t, seeds, shortLivedSnapshots, func(*Result) {})
	if reached["layer below the top: DEFER"] == 0 || reached["layer below the top: RELEASE"] == 0 {
		t.Error("no merge was deferred, or none was released")
	}
}

// Deleting the only snapshot copies nothing at first. Each case then frees what the top hides.
func TestDeferredMergeEnds(t *testing.T) {
	trim := func(r *recent) {
		w := windows[0]
		r.operator.serving().client.submit(&volume.Op{Kind: volume.OpZero, Off: w.first * ids.BlockSize, Len: w.count * ids.BlockSize}, true)
	}
	for name, c := range map[string]struct {
		then     func(r *recent)
		up, down int
	}{
		"overwrite": {then: func(r *recent) { r.write(0) }, up: 1},
		"trim":      {then: trim, up: 1},
		"snapshot":  {then: func(r *recent) { r.operator.snapshot() }, down: 1},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRecent(shape{hosts: 4, replicas: 3, flushes: 9})
			r.snapshot()
			r.write(2)
			r.operator.remove(r.check.snaps[0])
			r.expect("the merge is deferred", func() bool { return state.DefersMerge(r.meta.volume()) && r.healthy() })
			r.write(2)
			later := r.now + 10*time.Second
			r.expect("time has passed", func() bool { return r.now > later })
			if n := r.stats.Merged + r.stats.MergedDown; n > 0 {
				t.Fatalf("%d merges after a small change", n)
			}
			c.then(r)
			r.expect("the layer is merged", func() bool { return r.stats.Merged == c.up && r.stats.MergedDown == c.down })
			r.verdict(t)
		})
	}
}
