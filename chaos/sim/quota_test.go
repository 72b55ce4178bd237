package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// trimsUnderQuota is a run under random faults that trims so much that chunks often become empty.
func trimsUnderQuota(seed uint64) Config {
	const steps = 600
	s := shape{hosts: 4, replicas: 3, local: seed%2 == 0, busy: 20, flushes: 4, zeros: 65, grace: 3 * time.Second, sealed: seed%3 == 2, quota: true}
	if seed%4 == 3 {
		s.cuts = 15
	}
	if seed%5 != 0 {
		s.think = 100 * ms
	}
	return Config{Seed: seed, Steps: steps, Faults: drawFaults(rand.New(rand.NewPCG(seed, 5)), s, steps), shape: &s}
}

func TestTrimsUnderQuota(t *testing.T) { testTrimsUnderQuota(t, 6) }

func TestLongTrimsUnderQuota(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testTrimsUnderQuota(t, 500)
}

func testTrimsUnderQuota(t *testing.T, seeds int) {
	reached := runShaped(t, seeds, trimsUnderQuota, func(*Result) {})
	if reached["chunk emptied"] == 0 || reached["empty chunk written"] == 0 {
		t.Error("no chunk became empty, or none was written again")
	}
}
