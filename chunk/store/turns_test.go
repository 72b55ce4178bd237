package store

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// timedStore is a store on a simulated disk that performs one operation at a time, at 250 MB/s and
// with 1 ms for a sync. It is its own Clock.
type timedStore struct {
	*disk.Mem
	t        *testing.T
	s        *Store
	now      time.Duration
	events   []timedEvent // by time
	idleAt   time.Duration
	started  bool
	burst    int // if set, the disk stalls for burstPeriod when more bytes are written in one
	taken    map[time.Duration]int
	ctr      uint64
	answered map[uint64]func(*wire.Reply)

	writeBack bool          // writes go to a cache, and three quarters of their time is due at the next sync
	dirty     time.Duration // what is due
	syncDelay time.Duration // added to each sync, while the disk does other work
}

const burstPeriod = 100 * time.Millisecond

type timedEvent struct {
	at time.Duration
	f  func()
}

func newTimed(t *testing.T) *timedStore {
	w := &timedStore{Mem: disk.NewMem(logStart*blockBytes + 64*4<<20), t: t, now: time.Hour, answered: map[uint64]func(*wire.Reply){}}
	if err := Make(w.Mem, Format{ID: testID, Incarnation: 1, SegmentBytes: 4 << 20}); err != nil {
		t.Fatal(err)
	}
	var err error
	if w.s, err = Open(Config{Disk: w, BootID: testBoot, Clock: w}); err != nil {
		t.Fatal(err)
	}
	w.s.UpgradeFinished()
	w.started = true
	var tick func()
	tick = func() { w.s.Step(w.now); w.After(100*time.Millisecond, tick) }
	tick()
	return w
}

func (w *timedStore) Now() time.Duration { return w.now }

func (w *timedStore) After(d time.Duration, f func()) {
	i := len(w.events)
	for i > 0 && w.events[i-1].at > w.now+d {
		i--
	}
	w.events = slices.Insert(w.events, i, timedEvent{w.now + d, f})
}

func (w *timedStore) ReadNow([]byte, int64) bool { return false }

func (w *timedStore) Submit(op *disk.Op) {
	if !w.started {
		w.Mem.Submit(op)
		return
	}
	w.idleAt = max(w.idleAt, w.now)
	for _, b := range op.Bufs {
		cost := 4 * time.Duration(len(b))
		if w.writeBack && op.Kind == disk.Write {
			w.dirty, cost = w.dirty+3*cost/4, cost/4
		}
		w.idleAt += cost
		if n := w.idleAt / burstPeriod; w.burst > 0 && op.Kind == disk.Write {
			if w.taken[n] += len(b); w.taken[n] > w.burst {
				w.idleAt += burstPeriod
			}
		}
	}
	var delay time.Duration
	if op.Kind == disk.Sync {
		w.idleAt, w.dirty, delay = w.idleAt+time.Millisecond+w.dirty, 0, w.syncDelay
	}
	w.After(w.idleAt+delay-w.now, func() { w.Mem.Submit(op) })
}

func (w *timedStore) Replies(rs []*wire.Reply) {
	for _, r := range rs {
		mustOK(w.t, r)
		then := w.answered[r.ID]
		w.After(50*time.Microsecond, func() { then(r) })
	}
}

func (w *timedStore) run(d time.Duration) {
	end := w.now + d
	for w.events[0].at <= end {
		e := w.events[0]
		w.events, w.now = w.events[1:], e.at
		e.f()
	}
	w.now = end
}

func (w *timedStore) send(q wire.Request, then func(*wire.Reply)) {
	w.ctr++
	q.ID, w.answered[w.ctr] = w.ctr, then
	w.s.Submit([]*wire.Request{&q}, w)
}

func (w *timedStore) write(v ids.VolumeID, b ids.Block, n uint32, then func(*wire.Reply)) {
	q := wire.Request{Kind: wire.Write, Volume: v, Chunk: 1, Block: b, Count: n, Version: ids.MakeVersion(1, w.ctr+1), Data: make([]byte, n*blockBytes)}
	for i := range ids.Block(n) {
		q.Sums = append(q.Sums, wire.BlockSum(v, 1, 0, b+i, q.Version, q.Data[:blockBytes]))
	}
	w.send(q, then)
}

// database commits to volume 2 with a pause in between, and returns the latencies so far.
func (w *timedStore) database(pause time.Duration) *[]time.Duration {
	var took []time.Duration
	var commit func()
	commit = func() {
		began := w.now
		w.write(2, 0, 1, func(*wire.Reply) {
			w.send(wire.Request{Kind: wire.Flush, Volume: 2}, func(*wire.Reply) {
				took = append(took, w.now-began)
				w.After(pause, commit)
			})
		})
	}
	commit()
	return &took
}

// stream keeps 8 writes of 1 MiB to volume 1 in flight, and returns the flags of their replies so far.
func (w *timedStore) stream() *[]uint16 {
	var flags []uint16
	for i := range ids.Block(8) {
		var again func(*wire.Reply)
		again = func(r *wire.Reply) {
			flags = append(flags, r.Flags&wire.FlagYielding)
			w.write(1, i*256, 256, again)
		}
		w.write(1, i*256, 256, again)
	}
	return &flags
}

func TestDatabaseAndStreamShareTheDisk(t *testing.T) {
	alone, streamAlone, both := newTimed(t), newTimed(t), newTimed(t)
	commitsAlone, writesAlone, commits, writes := alone.database(0), streamAlone.stream(), both.database(0), both.stream()
	both.run(time.Second)
	*commits, *writes = nil, nil
	for _, w := range []*timedStore{alone, streamAlone, both} {
		w.run(10 * turnPeriod)
	}
	if 2*len(*commits) < len(*commitsAlone) || 4*len(*writes) < len(*writesAlone) {
		t.Errorf("the database keeps %d of %d commits, and the stream %d of %d writes", len(*commits), len(*commitsAlone), len(*writes), len(*writesAlone))
	}
	if slices.Contains(*writes, 0) || slices.Contains(*writesAlone, wire.FlagYielding) {
		t.Errorf("replies are flagged %v beside the database, and %v alone", *writes, *writesAlone)
	}
}

// On a disk that stalls after a burst, the stream's portions shrink until the database has its turns again.
func TestStreamBacksOffFromADiskThatStalls(t *testing.T) {
	alone, both := newTimed(t), newTimed(t)
	commitsAlone, commits, writes := alone.database(0), both.database(0), both.stream()
	both.run(time.Second)
	both.burst, both.taken = 5<<20, map[time.Duration]int{}
	*commits, *writes = nil, nil
	alone.run(25 * turnPeriod)
	both.run(25 * turnPeriod)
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
			if w.run(2 * turnPeriod); flushes {
				w.send(wire.Request{Kind: wire.Flush, Volume: 3}, func(*wire.Reply) {})
			}
			w.run(3 * turnPeriod)
		}
		writes[flushes] = len(*replies)
	}
	if writes[true]*10 < writes[false]*9 {
		t.Errorf("the stream has %d writes beside three late flushes, and %d without them", writes[true], writes[false])
	}
}

func TestLimitOfPortionsEndsWhenTheClockJumpsBack(t *testing.T) {
	limited := turns{limit: 1, limitedAt: 2 * time.Hour}
	for now, want := range map[time.Duration]bool{2 * time.Hour: false, time.Hour: true} {
		if limited.endPortion(now, 0); limited.mayBegin(now) != want {
			t.Errorf("at %v, a second portion may begin: %v", now, !want)
		}
	}
}

func TestNoTurnsWithoutABusyDatabase(t *testing.T) {
	light, old := newTimed(t), newTimed(t)
	old.s.upgraded.Store(false)
	light.database(100 * time.Millisecond)
	old.database(0)
	for _, w := range []*timedStore{light, old} {
		writes := w.stream()
		if w.run(time.Second); len(*writes) == 0 || slices.Contains(*writes, wire.FlagYielding) {
			t.Errorf("upgrade finished %v: the stream's replies are flagged %v", w == light, *writes)
		}
	}
}

func TestSmallWritesDoNotWaitForTheirTurn(t *testing.T) {
	w := newTimed(t)
	w.write(1, 0, 1, func(*wire.Reply) {})
	w.database(0)
	w.run(turnPeriod + bulkTurn - w.now%turnPeriod)
	small, large := false, false
	w.write(1, 0, 256, func(*wire.Reply) { large = true })
	w.write(3, 0, 16, func(*wire.Reply) { small = true })
	if w.run(10 * time.Millisecond); !small || large {
		t.Errorf("in the database's turn, the small write is done: %v, and the large one: %v", small, large)
	}
	for i := range w.events { // the clock jumps back, which timers do not notice
		w.events[i].at -= time.Minute
	}
	w.now, w.idleAt = w.now-time.Minute, w.idleAt-time.Minute
	if w.run(2 * turnPeriod); !large {
		t.Error("the large write still waits")
	}
}

func TestHousekeepingSparesCommits(t *testing.T) {
	const pieces, blocks = 128, 32
	nothing := func(*wire.Reply) {}
	for name, start := range map[string]func(w *timedStore) (done func() bool){
		"scrub": func(w *timedStore) func() bool {
			if err := w.s.StartScrub(0, 1<<30); err != nil {
				t.Fatal(err)
			}
			return func() bool { s := w.s.ScrubStatus(); return !s.Running && s.Blocks >= pieces*blocks && s.BadHeads == 0 }
		},
		"merge": func(w *timedStore) func() bool {
			merged := false
			w.send(layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1}), nothing)
			w.send(wire.Request{Kind: wire.Merge, Volume: 1, Chunk: 1}, func(*wire.Reply) { merged = true })
			return func() bool { return merged }
		},
		"compaction": func(w *timedStore) func() bool {
			for i := range ids.Block(pieces) {
				w.send(wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: i * blocks, Count: blocks - 4, Version: ids.MakeVersion(2, 1)}, nothing)
			}
			return func() bool { return w.s.Usage().CopiedBytes >= pieces*3*blockBytes }
		},
	} {
		w := newTimed(t)
		for i := range ids.Block(pieces) {
			w.write(1, i*blocks, blocks, nothing)
			w.run(2 * time.Millisecond)
		}
		w.write(1, pieces*blocks, 200, nothing) // a batch that is larger than a small window
		took := w.database(10 * time.Millisecond)
		w.run(50 * time.Millisecond)
		done := start(w)
		w.run(250 * time.Millisecond) // the trims count as a load
		if name == "compaction" {
			*took = nil
		}
		w.run(3 * time.Second)
		if slowest := slices.Max(*took); !done() || slowest > 8*time.Millisecond {
			t.Errorf("%s: done %v, and the slowest commit took %v", name, done(), slowest)
		}
	}
}

// besideDatabase returns a store with a busy database, early in the database's turn.
func besideDatabase(t *testing.T, upgraded bool) *timedStore {
	w := newTimed(t)
	w.s.upgraded.Store(upgraded)
	for v := range ids.VolumeID(8) {
		w.write(10+v, 0, 1, func(*wire.Reply) {})
	}
	w.database(0)
	w.run(turnPeriod + bulkTurn + time.Millisecond - w.now%turnPeriod)
	return w
}

func TestWritesSurviveHalfOfMaxWaiting(t *testing.T) {
	w, answered := besideDatabase(t, true), 0
	const writes = 64
	for i := range writes {
		w.write(10+ids.VolumeID(i%4), 0, 256, func(*wire.Reply) { answered++ })
	}
	if w.run(3 * time.Second); answered != writes || w.s.waitingBytes != 0 {
		t.Errorf("%d of %d writes were answered; %d wait, and count as %d MiB", answered, writes, len(w.s.waiting), w.s.waitingBytes>>20)
	}
}

// A writer excludes a replica that sends no reply for a second, whatever the reply's flags will be.
func TestTurnsDoNotLookLikeAStall(t *testing.T) {
	for _, upgraded := range []bool{false, true} {
		w := besideDatabase(t, upgraded)
		for i := range 62 {
			w.write(10+ids.VolumeID(i%4), 0, 256, func(*wire.Reply) {})
		}
		began, took := w.now, time.Duration(0)
		w.write(17, 0, 128, func(*wire.Reply) { took = w.now - began })
		w.run(2 * time.Second)
		if took == 0 || took >= time.Second/2 {
			t.Errorf("the only write of a volume waited %v", took)
		}
	}
}

func TestLoneVolumeDoesNotYieldToItself(t *testing.T) {
	rounds := map[bool]int{}
	for _, upgraded := range []bool{false, true} {
		w := newTimed(t)
		w.s.upgraded.Store(upgraded)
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
				rounds[upgraded]++
				w.write(1, 256, 256, flush)
			}
		}
		step(0)
		w.run(time.Second)
	}
	if rounds[true]*10 < rounds[false]*8 {
		t.Errorf("alone on its store, a volume completes %d rounds with turns and %d without", rounds[true], rounds[false])
	}
}

// The writer of an older release does not probe, and takes a second without a reply for a stall.
func TestMergeIsNotPacedDuringAnUpgrade(t *testing.T) {
	took := map[bool]time.Duration{}
	for _, commits := range []bool{false, true} {
		w := newTimed(t)
		w.s.upgraded.Store(false)
		for i := range ids.Block(32) {
			w.write(1, i*256, 256, func(*wire.Reply) {})
			w.run(6 * time.Millisecond)
		}
		if commits {
			w.database(500 * time.Millisecond)
		}
		w.run(50 * time.Millisecond)
		began := w.now
		w.send(layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1}), func(*wire.Reply) {})
		w.send(wire.Request{Kind: wire.Merge, Volume: 1, Chunk: 1}, func(*wire.Reply) { took[commits] = w.now - began })
		w.run(3 * time.Second)
	}
	if took[true] == 0 || took[true] >= time.Second {
		t.Errorf("a merge of 32 MiB takes %v beside two commits a second, and %v alone", took[true], took[false])
	}
}
