package sim

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
)

// taskRun is a run with tasks and random faults. Its workload is slow, so that it outlasts several
// attempts.
func taskRun(seed uint64) Config {
	s := shape{hosts: 3 + int(seed%2), replicas: 3, local: seed%4 < 2, busy: 30, flushes: 9, zeros: 10, grace: time.Hour, tasks: true, think: time.Second}
	return Config{Seed: seed, Steps: 300, shape: &s}
}

// runShaped runs seeds 1 to n of runs that `cairn chaos sim` cannot draw, and adds up what they have
// reached. CAIRN_SIM_SEED and CAIRN_SIM_SEEDS choose other seeds.
func runShaped(t *testing.T, n int, config func(seed uint64) Config, each func(*Result)) map[string]int {
	t.Helper()
	sum := map[string]int{}
	for i := range envInt("CAIRN_SIM_SEEDS", n) {
		r := Run(config(uint64(envInt("CAIRN_SIM_SEED", 1) + i)))
		if f := r.Failure; f != nil {
			t.Fatalf("%s at %v: %s\nCAIRN_SIM_SEED=%d CAIRN_SIM_SEEDS=1 replays it", f.Guarantee, f.At, f.Text, r.Config.Seed)
		}
		for what, n := range r.reached {
			sum[what] += n
		}
		each(r)
	}
	t.Log(sum)
	return sum
}

func TestTasks(t *testing.T) { testTasks(t, 4) }

func TestLongTasks(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testTasks(t, 40)
}

func testTasks(t *testing.T, seeds int) {
	reached := runShaped(t, seeds, taskRun, func(*Result) {})
	wanted := []string{"command of an ended attempt", "write of an ended attempt", "resumed at a cursor",
		pb.TaskState_TASK_STATE_DONE.String(), pb.TaskState_TASK_STATE_CANCELLED.String()}
	for _, what := range append(wanted, taskFaults...) {
		if reached[what] == 0 {
			t.Errorf("no run has reached %q", what)
		}
	}
}

// The copier starts goroutines, which must not affect a run.
func TestSameSeedSameHashWithTasks(t *testing.T) {
	if a, b := Run(taskRun(1)), Run(taskRun(1)); a.Hash != b.Hash {
		t.Errorf("hashes %016x and %016x", a.Hash, b.Hash)
	}
}

func TestRestoresInPlace(t *testing.T) { testRestoresInPlace(t, 2) }

func TestLongRestoresInPlace(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testRestoresInPlace(t, 40)
}

func testRestoresInPlace(t *testing.T, seeds int) {
	reached := runShaped(t, seeds, func(seed uint64) Config {
		c := taskRun(seed)
		c.shape.inPlace = true
		return c
	}, func(*Result) {})
	for _, what := range []string{"restore committed", "restore rolled back"} {
		if reached[what] == 0 {
			t.Errorf("no run has reached %q", what)
		}
	}
}
