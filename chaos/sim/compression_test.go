package sim

import (
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// compressed adds compression to a kind of run.
func compressed(config func(uint64) Config) func(uint64) Config {
	return func(seed uint64) Config {
		cfg := config(seed)
		cfg.Compress = true
		return cfg
	}
}

func anyFaults(seed uint64) Config { return Config{Seed: seed} }

// runCompressed runs seeds with compression, which must reach some situations unless they were chosen by hand.
func runCompressed(t *testing.T, seeds int, config func(uint64) Config, wanted ...string) {
	t.Helper()
	reached := runShaped(t, seeds, compressed(config), func(*Result) {})
	for _, what := range wanted {
		if reached[what] == 0 && envInt("CAIRN_SIM_SEEDS", seeds) >= seeds {
			t.Errorf("no run has reached %q", what)
		}
	}
}

var usualCompression = []string{"compressed blocks under faults", "compressed copy installed", "compressed copy installed on format 6", mergedCompressed,
	"compressed block rescued", "saved bytes recounted"}

// About one seed in five sends a compressed copy to a store of format 6.
func TestCompressionSeeds(t *testing.T) { runCompressed(t, 18, anyFaults, usualCompression...) }

func TestLongCompressionSeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	runCompressed(t, 200, anyFaults, append(usualCompression, "store overcommitted", "overwrite needs room")...)
}

func TestCompressionInOtherRuns(t *testing.T) { testCompressionInOtherRuns(t, 2) }

func TestLongCompressionInOtherRuns(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testCompressionInOtherRuns(t, 30)
}

func testCompressionInOtherRuns(t *testing.T, seeds int) {
	for _, c := range []struct {
		name   string
		config func(uint64) Config
		wanted []string
	}{
		{"sick disks", sickDisks, []string{"compressed blocks on a sick disk"}},
		{"corrupt blocks", corruptBlocks, []string{"compressed block corrupted"}},
		{"crowded disk", sickCrowdedDisk, []string{"store overcommitted", "overwrite waits"}},
		{"permanent failures", permanentFailures, []string{"compressed copy installed"}},
		{"merges", shortLivedSnapshots, []string{mergedCompressed}},
		{"clones", cachedClones, []string{"compressed block rescued"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if seeds < 10 {
				c.wanted = nil
			}
			runCompressed(t, seeds, c.config, c.wanted...)
		})
	}
}

// corruptBlocks is a run in which one store keeps losing blocks, while it is scrubbed, copied from and merged.
func corruptBlocks(seed uint64) Config {
	const steps = 600
	s := shape{sick: true, hosts: 4, replicas: 2 + int(seed%2), local: seed%4 < 2, flushes: 25, zeros: 10, cuts: 1, grace: time.Hour, think: 100 * ms}
	r := rand.New(rand.NewPCG(seed, 9))
	var plan []Fault
	for at := 200; at < steps; at += 20 {
		kind := drawKind(r, []weight{{startScrub, 2}, {Hint, 2}, {Snapshot, 2}, {Remove, 2}, {Takeover, 1}})
		plan = append(plan, Fault{At: at, Kind: corruptBlock, Arg: r.Uint64N(1 << 40)},
			Fault{At: at + r.IntN(20), Kind: kind, Host: r.IntN(s.hosts), Gate: r.IntN(s.hosts), Arg: r.Uint64N(1 << 40)})
	}
	return Config{Seed: seed, Steps: steps, Faults: plan, shape: &s}
}

// All runs of a process share the encoder and the decoders.
func TestSameSeedSameHashWithCompression(t *testing.T) {
	cfg := func(i int) Config { return Config{Seed: uint64(1 + i%2*2), Steps: 500, Compress: true, Trace: true} }
	var runs [4]*Result
	var wg sync.WaitGroup
	for i := range runs {
		wg.Go(func() { runs[i] = Run(cfg(i)) })
	}
	wg.Wait()
	for i := range 2 {
		alone := Run(cfg(i))
		if alone.reached["saved bytes recounted"] == 0 {
			t.Errorf("seed %d compresses nothing", alone.Config.Seed)
		}
		for _, r := range []*Result{runs[i], runs[i+2]} {
			if r.Hash != alone.Hash || !slices.Equal(r.Trace, alone.Trace) {
				t.Errorf("seed %d: the traces differ, with the hashes %016x and %016x", r.Config.Seed, r.Hash, alone.Hash)
			}
		}
	}
}

func TestNoisyValues(t *testing.T) {
	b, other := make([]byte, ids.BlockSize), make([]byte, ids.BlockSize)
	for n := range uint64(len(noiseBytes)) {
		fill(b, anyValue(n))
		for _, part := range [][]byte{b, b[sectorBytes : 2*sectorBytes]} {
			if id, whole := decode(part); id != anyValue(n) || !whole {
				t.Errorf("value %d comes back as %d (intact: %v)", anyValue(n), id, whole)
			}
		}
		for _, at := range []int{0, 8, 20, wire.MaxCompressed, ids.BlockSize - 1} {
			copy(other, b)
			other[at]++
			if _, whole := decode(other); whole {
				t.Errorf("value %d: a change of byte %d is not noticed", anyValue(n), at)
			}
		}
	}
}
