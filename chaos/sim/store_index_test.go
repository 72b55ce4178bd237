package sim

import "testing"

// The guarantees hold while the index is fetched, checkpointed, damaged and rebuilt.
func TestIndex(t *testing.T) {
	reached := runShaped(t, 12, func(seed uint64) Config { return Config{Seed: seed} }, func(*Result) {})
	for what, least := range map[string]int{
		"index page read": 100, "encrypted index page read": 1, "index page read from a grown store": 1,
		"index checkpoint on the disk": 1, "index checkpoint interrupted": 1, "index checkpoint probed": 1,
		"index rebuilt": 1,
	} {
		if reached[what] < least {
			t.Errorf("the runs have reached %q %d times, and not %d", what, reached[what], least)
		}
	}
}

// A store finds the damage when it fetches a page, and loses no data.
func TestDamagedIndexIsRebuilt(t *testing.T) {
	sh := three
	w := newWorld(Config{Seed: 1, Steps: 1000, Faults: []Fault{}, shape: &sh})
	defer w.endProcesses()
	for _, n := range w.nodes {
		n.indexPlan.bytes = 1 << 10
	}
	var damage func()
	damage = func() { // repeatedly, because a merge may replace the pages before they are fetched
		if w.reached["store stopped by its index"] > 0 || w.load.over() {
			return
		}
		if n := w.nodes[0]; w.load.begun >= 300 && len(n.disk.pending) == 0 {
			n.damageIndex()
		}
		w.after(10*ms, damage)
	}
	w.after(ms, damage)
	if w.play(); w.failed != nil {
		t.Fatal(w.failed.Text)
	}
	if w.reached["store stopped by its index"] != 1 || w.reached["index rebuilt"] != 1 {
		t.Errorf("the store has not stopped and rebuilt its index once: %v", w.reached)
	}
}
