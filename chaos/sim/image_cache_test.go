package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// cachedClones is a run under random faults that keeps using clones, mostly on hosts without their parent's data.
func cachedClones(seed uint64) Config {
	const steps = 600
	s := shape{hosts: 4, replicas: 2, local: seed%2 == 0, busy: 15, cuts: 20, flushes: 9, zeros: 10, grace: 3 * time.Second,
		sealed: seed%3 == 2, think: 100 * ms, imageCache: true}
	r := rand.New(rand.NewPCG(seed, 6))
	plan := drawFaults(r, s, steps)
	for _, every := range []weight{{Snapshot, 50}, {Remove, 70}, {Clone, 20}, {Use, 4}, {Drop, 110}} {
		for at := every.n; at < steps; at += every.n {
			plan = append(plan, Fault{At: at, Kind: every.kind, Arg: r.Uint64N(1 << 40)})
		}
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestImageCache(t *testing.T) { testImageCache(t, 5) }

func TestLongImageCache(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testImageCache(t, 80)
}

func testImageCache(t *testing.T, seeds int) {
	var rekeys, merges, flattens, resizes int
	var last *Result
	reached := runShaped(t, seeds, cachedClones, func(r *Result) {
		rekeys += r.Stats.Rekeyed
		merges += r.Stats.Merged
		flattens += r.Stats.Flat
		resizes += r.Stats.Resized
		last = r
	})
	if min(rekeys, merges, flattens, resizes) == 0 {
		t.Errorf("%d rekeys, %d merges, %d flattens and %d resizes", rekeys, merges, flattens, resizes)
	}
	for _, what := range []string{"cached block accepted", "cached block damaged", "cached block shared", "cached block encrypted",
		"cached block outdated", "prefetch continued"} {
		if reached[what] == 0 {
			t.Errorf("no run reached %q", what)
		}
	}
	if seed := last.Config.Seed; Run(cachedClones(seed)).Hash != last.Hash {
		t.Errorf("two runs of seed %d differ", seed)
	}
}
