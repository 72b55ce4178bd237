package store

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/wire"
)

func TestDatabaseAndStreamShareTheDisk(t *testing.T) {
	alone, streamAlone, both := newTimed(t), newTimed(t), newTimed(t)
	commitsAlone, writesAlone, commits, writes := alone.database(0), streamAlone.stream(), both.database(0), both.stream()
	both.run(time.Second)
	*commits, *writes = nil, nil
	for _, w := range []*timedStore{alone, streamAlone, both} {
		w.run(10 * roundLength)
	}
	if 2*len(*commits) < len(*commitsAlone) || 4*len(*writes) < len(*writesAlone) {
		t.Errorf("the database keeps %d of %d commits, and the stream %d of %d writes", len(*commits), len(*commitsAlone), len(*writes), len(*writesAlone))
	}
	if slices.Contains(*writes, 0) || slices.Contains(*writesAlone, wire.FlagYielding) {
		t.Errorf("replies are flagged %v beside the database, and %v alone", *writes, *writesAlone)
	}
}

// On a disk that stalls after a burst, the stream pays for the stalls.
func TestStreamBacksOffFromADiskThatStalls(t *testing.T) {
	alone, both := newTimed(t), newTimed(t)
	commitsAlone, commits, writes := alone.database(0), both.database(0), both.stream()
	both.run(time.Second)
	both.burst, both.taken = 5<<20, map[time.Duration]int{}
	*commits, *writes = nil, nil
	alone.run(25 * roundLength)
	both.run(25 * roundLength)
	if 2*len(*commits) < len(*commitsAlone) || len(*writes) < 25 {
		t.Errorf("the database keeps %d of %d commits, and the stream has %d writes", len(*commits), len(*commitsAlone), len(*writes))
	}
}

// A guest that flushes long after it has written has not met a stall.
func TestLateFlushDoesNotLimitTheStream(t *testing.T) {
	writes := map[bool]int{}
	for _, flushes := range []bool{false, true} {
		w := newTimed(t)
		w.database(0)
		replies := w.stream()
		w.run(time.Second)
		*replies = nil
		for range 3 {
			w.write(3, 0, 1, func(*wire.Reply) {})
			if w.run(2 * roundLength); flushes {
				w.send(wire.Request{Kind: wire.Flush, Volume: 3}, func(*wire.Reply) {})
			}
			w.run(3 * roundLength)
		}
		writes[flushes] = len(*replies)
	}
	if writes[true]*10 < writes[false]*9 {
		t.Errorf("the stream has %d writes beside three late flushes, and %d without them", writes[true], writes[false])
	}
}

func TestNoYieldingWithoutABusyDatabase(t *testing.T) {
	w := newTimed(t)
	w.database(150 * time.Millisecond) // it waits for less than roundBudget of a round
	writes := w.stream()
	if w.run(time.Second); len(*writes) == 0 || slices.Contains(*writes, wire.FlagYielding) {
		t.Errorf("the stream's replies are flagged %v", *writes)
	}
}

func TestLoneVolumeDoesNotYieldToItself(t *testing.T) {
	rounds := map[bool]int{}
	for _, fair := range []bool{false, true} {
		w := newTimed(t)
		w.s.fair.off = !fair
		var step func(n int)
		step = func(n int) { // 8 commits of 4 KiB, then 16 writes of 1 MiB and a flush
			next := func(*wire.Reply) { step((n + 1) % 24) }
			flush := func(*wire.Reply) { w.send(wire.Request{Kind: wire.Flush, Volume: 1}, next) }
			switch {
			case n < 8:
				w.write(1, 0, 1, flush)
			case n < 23:
				w.write(1, 256, 256, next)
			default:
				rounds[fair]++
				w.write(1, 256, 256, flush)
			}
		}
		step(0)
		w.run(time.Second)
	}
	if rounds[true]*10 < rounds[false]*8 {
		t.Errorf("alone on its store, a volume completes %d rounds with fair queuing and %d without", rounds[true], rounds[false])
	}
}
