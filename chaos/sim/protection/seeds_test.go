package protection

import (
	"cmp"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/testenv"
)

// forSeeds runs a test for the seed in CAIRN_BACKUP_SEED, or for seeds 1 to n.
func forSeeds(n uint64, run func(seed uint64)) (all bool) {
	only, _ := strconv.ParseUint(os.Getenv("CAIRN_BACKUP_SEED"), 10, 64)
	for seed := cmp.Or(only, 1); seed <= cmp.Or(only, n); seed++ {
		run(seed)
	}
	return only == 0
}

// config prints the trace of a seed that is replayed.
func config(t *testing.T, seed uint64, rounds int) Config {
	cfg := Config{Seed: seed, Rounds: rounds}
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

func script(t *testing.T, seed uint64, do func(*world)) {
	t.Helper()
	report(t, seed, play(config(t, seed, 0), map[string]int{}, do))
}

func runSeeds(t *testing.T, n uint64, rounds int, wanted ...string) {
	reached := map[string]int{}
	if !forSeeds(n, func(seed uint64) { report(t, seed, Run(config(t, seed, rounds), reached)) }) {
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
	testRepositorySeeds(t, 3000)
}

func testRepositorySeeds(t *testing.T, n uint64) {
	runSeeds(t, n, 0, "backup by attempt 1", "backup by attempt 2", "stale attempt", "restore of an expired backup", "waiting sweep", "freed object",
		"salted name", "renewal", "restore after an attack")
}

func TestPolicySeeds(t *testing.T) {
	testPolicySeeds(t, 3, 200)
}

func TestLongPolicySeeds(t *testing.T) {
	testenv.Long(t)
	testPolicySeeds(t, 40, 500)
}

func testPolicySeeds(t *testing.T, n uint64, rounds int) {
	runSeeds(t, n, rounds, "backup of east", "backup of west", "expiry by a policy", "expiry that meets a lock", "object freed beside policies", "fenced run",
		"calendar jump", "metadata restore", "backup removed by hand", "passed drill", "mismatch in a drill")
}
