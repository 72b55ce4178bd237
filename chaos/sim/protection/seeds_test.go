package protection

import (
	"cmp"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// forSeeds runs a test for the seed in CAIRN_BACKUP_SEED, or for n seeds, beginning with CAIRN_SIM_SEED or 1.
func forSeeds(n uint64, run func(seed uint64)) (all bool) {
	only, _ := strconv.ParseUint(os.Getenv("CAIRN_BACKUP_SEED"), 10, 64)
	if only != 0 {
		run(only)
		return false
	}
	first, _ := strconv.ParseUint(os.Getenv("CAIRN_SIM_SEED"), 10, 64)
	for i := range n {
		run(cmp.Or(first, 1) + i)
	}
	return true
}

// config prints the trace of a seed that is replayed.
func config(t *testing.T, seed uint64, cfg Config) Config {
	cfg.Seed = seed
	if os.Getenv("CAIRN_BACKUP_SEED") != "" {
		cfg.Note = func(at time.Duration, who, what, text string) { t.Log(at, who, what, text) }
	}
	return cfg
}

func report(t *testing.T, seed uint64, v *Violation) {
	t.Helper()
	if v != nil {
		t.Fatalf("%s: %s\nreplay it with CAIRN_BACKUP_SEED=%d go test -run '^%s$' ./chaos/sim/protection", v.Invariant, v.Text, seed, t.Name())
	}
}

func script(t *testing.T, like Config, seed uint64, do func(*world)) {
	t.Helper()
	report(t, seed, play(config(t, seed, like), map[string]int{}, do))
}

func runSeeds(t *testing.T, n uint64, like Config, wanted ...string) {
	reached := map[string]int{}
	if !forSeeds(n, func(seed uint64) { report(t, seed, Run(config(t, seed, like), reached)) }) {
		return
	}
	t.Log(reached)
	for _, what := range wanted {
		if reached[what] == 0 {
			t.Errorf("no seed has reached %q", what)
		}
	}
}

// Runs without policies are short, so that many seeds can search for races in the repository.
func TestRepositorySeeds(t *testing.T) {
	testRepositorySeeds(t, 45)
}

func TestLongRepositorySeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testRepositorySeeds(t, 3000)
}

func testRepositorySeeds(t *testing.T, n uint64) {
	runSeeds(t, n, Config{}, "backup by attempt 1", "backup by attempt 2", "stale attempt", "restore of an expired backup", "freed object", "renewal", "restore after an attack",
		"wait for a relative", "backup beside a relative's")
}

func TestPolicySeeds(t *testing.T) {
	testPolicySeeds(t, 3, Config{Rounds: 200})
}

func TestLongPolicySeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testPolicySeeds(t, 20, Config{Rounds: 500})
}

func testPolicySeeds(t *testing.T, n uint64, like Config) {
	runSeeds(t, n, like, "backup of east", "backup of west", "expiry by a policy", "expiry that meets a lock", "object freed beside policies", "fenced run",
		"calendar jump", "metadata restore", "backup removed by hand", "passed drill", "mismatch in a drill")
}

func TestDamageSeeds(t *testing.T) {
	testDamageSeeds(t, 15)
}

func TestLongDamageSeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testDamageSeeds(t, 400)
}

func testDamageSeeds(t *testing.T, n uint64) {
	runSeeds(t, n, Config{Damage: true}, "damage found by a verification", "backup on a verified base", "backup after damage")
}

func TestVanishingFileSeeds(t *testing.T) {
	testVanishingFileSeeds(t, 15)
}

func TestLongVanishingFileSeeds(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testVanishingFileSeeds(t, 400)
}

func testVanishingFileSeeds(t *testing.T, n uint64) {
	runSeeds(t, n, Config{Vanish: true}, "vanished index", "vanished index and receipt", "returned index", "sweep that meets a missing backup", "missing backup given up")
}

func TestLongPolicySeedsWithDamage(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	runSeeds(t, 4, Config{Damage: true, Rounds: 100}, "damaged recovery point", "expiry by a policy")
}
