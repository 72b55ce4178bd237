package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// only returns the faults of some kinds from a plan that is drawn for a shape.
func only(seed uint64, s shape, steps int, kinds ...Kind) []Fault {
	return slices.DeleteFunc(drawFaults(rand.New(rand.NewPCG(seed, 7)), s, steps), func(f Fault) bool { return !slices.Contains(kinds, f.Kind) })
}

// largeRequests is a run with large requests, and with the faults that lose no acknowledged write.
func largeRequests(seed uint64) Config {
	const steps = 300
	s := shape{hosts: 3, replicas: 3, local: seed%2 == 0, busy: 30, flushes: 4, zeros: 10, grace: time.Hour, sealed: seed%3 == 2, think: 10 * ms, large: true}
	plan := only(seed, s, steps, Reset, Partition, SlowNet, KillStore, KillGate, PauseStore, SlowDisk, HangDisk, LeaderFalls, CutMeta, Takeover, Handover, HandOver)
	plan = append(plan, Fault{At: int(seed * 37 % steps), Kind: Snapshot})
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestLargeRequests(t *testing.T) { testLargeRequests(t, 1, "window full: write") }

func TestLongLargeRequests(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testLargeRequests(t, 12, "window full: write", "window full: read", "long request completed", "preallocation interrupted")
}

func testLargeRequests(t *testing.T, seeds int, wanted ...string) {
	reached := runShaped(t, seeds, largeRequests, func(*Result) {})
	for _, what := range wanted {
		if reached[what] == 0 {
			t.Errorf("no run has reached %q", what)
		}
	}
}

// Hosts whose fencing agents have stopped get no leases. In every other run the volume stays empty, so no
// member can confirm a read either.
func TestStoppedFencingAgents(t *testing.T) {
	runShaped(t, 4, func(seed uint64) Config {
		const steps = 200
		s := shape{hosts: 3, replicas: 3, busy: 200, flushes: 9, zeros: []int{10, 100}[seed%2], grace: time.Hour, think: 100 * ms, leaseless: true}
		return Config{Seed: seed, Steps: steps, shape: &s, Faults: only(seed, s, steps, KillGate, PauseGate, LeaderFalls, CutMeta, Isolate, Takeover, Handover, HandOver)}
	}, func(r *Result) {
		if r.Stats.Confirmed == 0 {
			t.Errorf("seed %d: no read has succeeded", r.Config.Seed)
		}
	})
}
