package sim

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// companions are what a sick disk meets. A store that is killed resyncs, or is rebuilt elsewhere.
var companions = []weight{{startScrub, 5}, {Drain, 5}, {Hint, 2}, {Copies, 2}, {KillStore, 4}, {KillHost, 2}, {PowerHost, 1}, {Takeover, 1},
	{Snapshot, 2}, {Remove, 2}, {RollBack, 1}, {Clone, 2}, {Use, 3}, {Backup, 1}}

// sickDisks is a run in which disks become sick one after the other, each during a few operations.
func sickDisks(seed uint64) Config {
	const steps, first = 1000, 100
	r := rand.New(rand.NewPCG(seed, 4))
	s := shape{sick: true, replicas: 1 + int(seed%3), local: r.IntN(2) == 0, flushes: []int{9, 25}[r.IntN(2)], zeros: 10, sealed: r.IntN(5) == 0, cuts: 1,
		grace: []time.Duration{3 * time.Second, time.Hour, time.Hour}[r.IntN(3)], think: []time.Duration{100 * ms, 300 * ms, time.Second}[r.IntN(3)]}
	s.hosts = max(3, s.replicas+1)
	plan := []Fault{{At: 40, Kind: Snapshot}, {At: 80, Kind: Clone}}
	if r.IntN(3) == 0 { // writes to a crowded store depend on compaction
		plan = append(plan, Fault{At: first, Kind: FullDisk})
	}
	for at := first + r.IntN(50); at < steps; at += 70 + r.IntN(100) {
		plan = append(plan, drawEpisode(r, s, at)...)
	}
	slices.SortStableFunc(plan, func(a, b Fault) int { return a.At - b.At })
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

// sickSystemDisks is like sickDisks, but half of the sick disks are system disks.
func sickSystemDisks(seed uint64) Config {
	cfg, r := sickDisks(seed), rand.New(rand.NewPCG(seed, 5))
	for i, f := range cfg.Faults {
		if slices.Contains(sickKinds, f.Kind) && r.IntN(2) > 0 {
			cfg.Faults[i].Kind = sickSystemDisk
		}
	}
	return cfg
}

// sickCrowdedDisk is a short run with one episode, on a crowded store. In longer runs, a later restart
// mostly clears what a sick disk has left behind in its store's memory.
func sickCrowdedDisk(seed uint64) Config {
	cfg := sickDisks(seed)
	episode := drawEpisode(rand.New(rand.NewPCG(seed, 6)), *cfg.shape, 100)
	sick := episode[slices.IndexFunc(episode, func(f Fault) bool { return slices.Contains(sickKinds, f.Kind) })]
	cfg.Steps, cfg.Faults = 300, append(episode, Fault{At: sick.At - 5, Kind: FullDisk, Host: sick.Host})
	slices.SortStableFunc(cfg.Faults, func(a, b Fault) int { return a.At - b.At })
	return cfg
}

// drawEpisode draws a sick disk and its companions, which mostly concern the same store.
func drawEpisode(r *rand.Rand, s shape, at int) []Fault {
	host := r.IntN(s.hosts)
	fault := func(at int, k Kind, host int, longest time.Duration) Fault {
		return Fault{At: at, Kind: k, Host: host, Gate: r.IntN(s.hosts), For: longest/2 + time.Duration(r.Int64N(int64(longest/2))), Arg: r.Uint64N(1 << 40)}
	}
	longest := []time.Duration{2 * time.Second, 10 * time.Second, time.Minute}[r.IntN(3)]
	sick := fault(at, sickKinds[r.IntN(len(sickKinds))], host, longest)
	plan := []Fault{sick}
	if s.replicas > 1 && r.IntN(5) == 0 { // a sick disk is the source of a resync, and is then replaced
		sick = fault(at, []Kind{failReads, failRange, garbleReads}[r.IntN(3)], host, 90*time.Second)
		plan = []Fault{fault(at-15, KillStore, host+1, 25*s.think), sick, fault(at+r.IntN(150), Drain, host, longest)}
	}
	for range 1 + r.IntN(3) {
		f := fault(at+r.IntN(8)-1, drawKind(r, companions), host, longest/4)
		if r.IntN(3) == 0 || f.Kind == Hint {
			f.Host = r.IntN(s.hosts)
		}
		plan = append(plan, f)
	}
	return plan
}

func TestSickDisks(t *testing.T) {
	runShaped(t, 6, sickDisks, func(r *Result) {
		if !slices.ContainsFunc(sickKinds, func(k Kind) bool { return r.Stats.Faults[k] > 0 }) {
			t.Errorf("seed %d: no disk was sick", r.Config.Seed)
		}
	})
}

func TestSickSystemDisks(t *testing.T) {
	if runShaped(t, 3, sickSystemDisks, func(*Result) {})["leader cannot commit"] == 0 {
		t.Error("no system disk has refused a write")
	}
}

// An overwrite waits in about one seed of eight.
func TestSickCrowdedDisk(t *testing.T) { testSickCrowdedDisk(t, 40) }

func TestLongSickCrowdedDisk(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testSickCrowdedDisk(t, 100)
}

func testSickCrowdedDisk(t *testing.T, seeds int) {
	if runShaped(t, seeds, sickCrowdedDisk, func(*Result) {})["overwrite waits"] == 0 {
		t.Error("no overwrite has waited for compaction")
	}
}

func TestLongSickDisks(t *testing.T) {
	testSickCoverage(t, 90, sickDisks, sickKinds, "block corrupted", "store not opened", "wait reported", "compaction on a sick disk", "discard ignored",
		"index page read from a sick disk")
}

func TestLongSickSystemDisks(t *testing.T) {
	testSickCoverage(t, 36, sickSystemDisks, []Kind{sickSystemDisk}, "leader cannot commit")
}

// Each passing fault meets scrubs, drains and restarts with each number of replicas, and every other companion.
func testSickCoverage(t *testing.T, seeds int, config func(uint64) Config, kinds []Kind, wanted ...string) {
	testenv.Long(t)
	t.Parallel()
	met := map[[2]Kind][]int{} // the numbers of replicas
	reached := runShaped(t, seeds, config, func(r *Result) {
		for p := range r.Stats.Pairs {
			met[p] = append(met[p], r.Config.shape.replicas)
		}
	})
	for _, sick := range kinds {
		for _, other := range companions {
			with := met[[2]Kind{sick, other.kind}]
			if sick != corruptBlock && (len(with) == 0 || other.n >= 4 && len(slices.Compact(slices.Sorted(slices.Values(with)))) < 3) {
				t.Errorf("%s has met %s only with these numbers of replicas: %v", sick, other.kind, with)
			}
		}
	}
	for _, what := range wanted {
		if reached[what] == 0 {
			t.Errorf("no run has reached %q", what)
		}
	}
}

func TestSameSeedSameHashWithSickDisks(t *testing.T) {
	if a, b := Run(sickDisks(1)), Run(sickDisks(1)); a.Hash != b.Hash {
		t.Errorf("hashes %016x and %016x", a.Hash, b.Hash)
	}
}
