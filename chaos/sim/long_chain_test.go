package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/wire"
)

// longChain is a run that takes a snapshot every few operations and deletes a quarter of them, under
// random faults. Its workload is slow, so that the layers are small.
func longChain(seed uint64, fewLayers bool) Config {
	const steps = 800
	s := shape{hosts: 3, replicas: 3, local: seed%2 == 0, busy: 10, flushes: 9, zeros: 10, grace: time.Hour, sealed: seed%3 == 2,
		snapshots: 90, fewLayers: fewLayers, think: 150 * ms, largeDisks: true} // the snapshots of some seeds fill the usual disks
	r := rand.New(rand.NewPCG(seed, 3))
	plan := drawFaults(r, s, steps)
	plan = slices.DeleteFunc(plan, func(f Fault) bool { return f.Kind == FullDisk }) // the snapshots leave no room for a ballast
	every := func(n, from int, k Kind) {
		for at := from; at < steps; at += n {
			plan = append(plan, Fault{At: at, Kind: k, Arg: r.Uint64N(1 << 40)})
		}
	}
	every(5, 5, Snapshot)
	every(20, 22, Remove)
	every(30, 33, Backup)
	every(200, 501, Clone)
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestChainOfManyLayers(t *testing.T) { testManyLayers(t, 1) }

func TestChainAtItsLimit(t *testing.T) { testLayerLimit(t, 1) }

func TestLongChains(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testManyLayers(t, 6)
	testLayerLimit(t, 6)
}

func testManyLayers(t *testing.T, seeds int) {
	longest := 0
	reached := runShaped(t, seeds, func(seed uint64) Config { return longChain(seed, false) }, func(r *Result) {
		longest = max(longest, r.reached["layers"])
		if s := r.Stats; s.Merged == 0 || s.Backups == 0 {
			t.Errorf("seed %d: %d merges and %d diffs", r.Config.Seed, s.Merged, s.Backups)
		}
	})
	if longest <= wire.FewLayers+10 {
		t.Errorf("the longest chain had %d layers", longest)
	}
	if n := reached["kept layer released"]; n > 0 {
		t.Errorf("%d kept layers were merged upward, far from the limit", n)
	}
}

// Near the limit, kept layers are merged upward after all.
func testLayerLimit(t *testing.T, seeds int) {
	reached := runShaped(t, seeds, func(seed uint64) Config { return longChain(seed, true) }, func(r *Result) {
		if n := r.reached["layers"]; n > wire.FewLayers {
			t.Errorf("seed %d: %d layers, although a host supports only %d", r.Config.Seed, n, wire.FewLayers)
		}
	})
	if reached["kept layer released"] == 0 {
		t.Error("no kept layer had to make room")
	}
}
