package sim

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

var (
	failures = []failure{deadHost, deadDisk, hungDisk, hostStaysOff, diskStaysAbsent}
	moments  = []moment{atOnce, beforeRebuild, duringRebuild}
)

// permanentFailures is a run on six hosts. Any 30 consecutive seeds have each failure and each pair of them.
func permanentFailures(seed uint64) Config {
	r := rand.New(rand.NewPCG(seed, 6))
	p := &healingPlan{first: failures[seed%5], detached: r.IntN(3) == 0, failsOver: r.IntN(3) > 0}
	if i := seed % 6; i < 5 {
		p.second, p.when = failures[i], moments[r.IntN(len(moments))]
	}
	s := shape{healing: p, hosts: 6, replicas: []int{2, 3, 3, 3, 3}[r.IntN(5)], local: true, flushes: []int{2, 9, 25}[r.IntN(3)], zeros: 10,
		sealed: r.IntN(3) == 0, grace: []time.Duration{5 * time.Second, 5 * time.Second, 45 * time.Second, 3 * time.Minute}[r.IntN(4)]}
	var plan []Fault // it spreads the chunks, and later takes and deletes snapshots during the repairs
	for at := 40; at < 4*warmUpOps; at += 1 + r.IntN(at/2) {
		kinds := []weight{{Hint, 4}, {HandOver, 1}}
		if at > 2*warmUpOps {
			kinds = []weight{{Snapshot, 1}, {Remove, 1}, {Look, 1}}
		}
		plan = append(plan, Fault{At: at, Kind: drawKind(r, kinds), Host: r.IntN(s.hosts * s.disksPerHost()), Gate: r.IntN(s.hosts), Arg: r.Uint64N(1 << 40)})
	}
	return Config{Seed: seed, Steps: 20_000, Faults: plan, shape: &s}
}

func TestPermanentFailures(t *testing.T) {
	runShaped(t, 7, permanentFailures, func(*Result) {})
}

func TestLongPermanentFailures(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	reached := runShaped(t, 300, permanentFailures, func(*Result) {})
	wanted := []string{"read back", "maintenance session", "no current replica", "no room", "deleted volume", "detached volume", "attached on a dead host", "guest on the last replica"}
	for _, first := range failures {
		for _, second := range failures {
			wanted = append(wanted, string(first+", "+second))
		}
	}
	for _, m := range moments {
		wanted = append(wanted, string(m))
	}
	for _, what := range wanted {
		if reached[what] == 0 {
			t.Errorf("no run has reached %q", what)
		}
	}
}

func TestSameSeedSameHashWithPermanentFailures(t *testing.T) {
	if a, b := Run(permanentFailures(1)), Run(permanentFailures(1)); a.Hash != b.Hash {
		t.Errorf("hashes %016x and %016x", a.Hash, b.Hash)
	}
}
