package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/testenv"
)

// wideCommits is a run whose client flushes so often that many of its writes are durable at once. The
// volume changes hosts while its chunks are allocated, so they get different stores. Besides the usual
// faults, the power fails right after flushes, and writers are cut off and superseded.
func wideCommits(seed uint64) Config {
	const steps = 1000
	r := rand.New(rand.NewPCG(seed, 0xc0))
	s := shape{hosts: 6, replicas: 1 + int(seed%3), local: seed%2 == 0, busy: 8, flushes: []int{20, 45, 60}[r.IntN(3)], zeros: 10, grace: time.Hour}
	plan := drawFaults(r, s, steps)
	for i := 1; i < 12; i++ {
		plan = append(plan, Fault{At: 6 * i, Kind: HandOver, Gate: i % s.hosts})
	}
	for at := 100; at < steps; at += 300 {
		from := r.IntN(s.hosts)
		plan = append(plan, Fault{At: at, Kind: PowerFlush, For: 800 * ms}, Fault{At: at + 40, Kind: HandOver, Gate: from},
			Fault{At: at + 150, Kind: CutMeta, Gate: from, For: 16 * time.Second}, Fault{At: at + 151, Kind: Takeover, Gate: (from + 1) % s.hosts},
			Fault{At: at + 250, Kind: PowerFlush, For: 800 * ms})
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

func TestCommitsOnWideVolumes(t *testing.T) { runShaped(t, 18, wideCommits, func(*Result) {}) }

func TestLongCommitsOnWideVolumes(t *testing.T) {
	testenv.Long(t)
	runShaped(t, 300, wideCommits, func(*Result) {})
}
