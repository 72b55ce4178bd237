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
	timeline
	t        *testing.T
	s        *Store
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

// timeline is a Clock in virtual time.
type timeline struct {
	now    time.Duration
	events []timedEvent // by time
}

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
	w.started = true
	var tick func()
	tick = func() { w.s.Step(w.now); w.After(100*time.Millisecond, tick) }
	tick()
	return w
}

func (w *timeline) Now() time.Duration { return w.now }

func (w *timeline) After(d time.Duration, f func()) {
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

func (w *timeline) run(d time.Duration) {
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
