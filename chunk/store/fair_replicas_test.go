package store

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// diskModel describes the disks of three stores. Each performs one operation at a time.
type diskModel struct {
	perByte, sync time.Duration
	shared        bool          // the stores are on one disk
	cache         time.Duration // a write completes when the disk has no more than this left to do
}

var diskModels = map[string]diskModel{
	"fast":           {perByte: 1, sync: 50 * time.Microsecond},
	"cached":         {perByte: 4, sync: time.Millisecond, cache: 50 * time.Millisecond},
	"slow":           {perByte: 10, sync: 8 * time.Millisecond},
	"shared":         {perByte: 3, sync: 150 * time.Microsecond, shared: true},
	"shared, cached": {perByte: 3, sync: 150 * time.Microsecond, shared: true, cache: 100 * time.Millisecond},
}

// replicaSet is three stores in virtual time, whose clocks differ by a millisecond each.
type replicaSet struct {
	timeline
	t        *testing.T
	model    diskModel
	stores   []*modelStore
	id       uint64
	answered map[uint64]func(*wire.Reply)
}

// modelStore is a store with its disk and its clock. The disk keeps no data once the store is open.
type modelStore struct {
	disk.Disk
	*replicaSet
	s      *Store
	idleAt *time.Duration
	skew   time.Duration
}

func newReplicaSet(t *testing.T, model diskModel) *replicaSet {
	r := &replicaSet{now: time.Hour, t: t, model: model, answered: map[uint64]func(*wire.Reply){}}
	for i := range time.Duration(3) {
		m := &modelStore{Disk: disk.NewMem(1 << 30), replicaSet: r, idleAt: new(time.Duration), skew: i * time.Millisecond}
		if r.stores = append(r.stores, m); model.shared {
			m.idleAt = r.stores[0].idleAt
		}
		err := Make(m.Disk, Format{ID: testID, Incarnation: 1, SegmentBytes: 16 << 20})
		if err != nil {
			t.Fatal(err)
		}
		if m.s, err = Open(Config{Disk: m, BootID: testBoot, Clock: m}); err != nil {
			t.Fatal(err)
		}
		m.s.ckpt.began = r.now // as if it had just taken a checkpoint
		postponeCheckpoint(m.s)
		m.tick()
	}
	return r
}

func (m *modelStore) tick() {
	m.s.Step(m.now)
	m.After(100*time.Millisecond, m.tick)
}

func (m *modelStore) Now() time.Duration { return m.now + m.skew }

func (m *modelStore) Submit(op *disk.Op) {
	if m.s == nil {
		m.Disk.Submit(op)
		return
	}
	var took time.Duration
	switch *m.idleAt = max(*m.idleAt, m.now); op.Kind {
	case disk.Write:
		*m.idleAt += m.model.perByte * time.Duration(len(op.Bufs[0]))
		took = max(*m.idleAt-m.now-m.model.cache, 0)
	case disk.Sync:
		*m.idleAt += m.model.sync
		took = *m.idleAt - m.now
	}
	m.After(took, func() { op.Done(nil) })
}

func (r *replicaSet) Replies(rs []*wire.Reply) {
	for _, rep := range rs {
		mustOK(r.t, rep)
		r.After(200*time.Microsecond, func() { r.answered[rep.ID](rep) })
	}
}

// guest describes a volume's load, and records what it has seen.
type guest struct {
	volume  ids.VolumeID
	blocks  uint32
	depth   int
	every   time.Duration // between the starts of the writes at each depth, at least
	flags   uint16
	flushes bool          // after each write
	on      []*modelStore // nil for all
	stopped bool

	took           []time.Duration
	yielded        int           // replies with FlagYielding
	lastAt, silent time.Duration // the last write's end, and the longest time without one
}

func (r *replicaSet) send(g *guest, q wire.Request, then func()) {
	r.id++
	q.ID, q.Volume = r.id, g.volume
	left := len(g.on)
	r.answered[q.ID] = func(rep *wire.Reply) {
		if rep.Flags&wire.FlagYielding != 0 {
			g.yielded++
		}
		if left--; left == 0 {
			delete(r.answered, q.ID)
			then()
		}
	}
	for _, m := range g.on {
		m.s.Submit([]*wire.Request{&q}, r)
	}
}

func (r *replicaSet) start(g guest) *guest {
	if g.lastAt = r.now; g.on == nil {
		g.on = r.stores
	}
	q := wire.Request{Kind: wire.Write, Flags: g.flags, Chunk: 1, Count: g.blocks, Version: 1, Data: make([]byte, g.blocks*blockBytes)}
	for b := range ids.Block(g.blocks) {
		q.Sums = append(q.Sums, wire.BlockSum(g.volume, 1, 0, b, 1, q.Data[:blockBytes]))
	}
	var write func()
	write = func() {
		began := r.now
		done := func() {
			g.took, g.silent, g.lastAt = append(g.took, r.now-began), max(g.silent, r.now-g.lastAt), r.now
			if !g.stopped {
				r.After(max(began+g.every-r.now, 0), write)
			}
		}
		if g.flushes {
			r.send(&g, q, func() { r.send(&g, wire.Request{Kind: wire.Flush}, done) })
		} else {
			r.send(&g, q, done)
		}
	}
	for i := range time.Duration(g.depth) {
		r.After(i*g.every/time.Duration(g.depth), write)
	}
	return &g
}

const measuredFor = 12 * roundLength

// measure runs the guests, and returns what they have seen after a warm-up.
func (r *replicaSet) measure(warmUp time.Duration, guests ...guest) (seen []*guest) {
	for _, g := range guests {
		seen = append(seen, r.start(g))
	}
	r.run(warmUp)
	for _, g := range seen {
		g.took, g.silent = nil, 0
	}
	r.run(measuredFor)
	return seen
}

// diskShare returns the part of the disk's bandwidth that a guest had during measure.
func (m diskModel) diskShare(g *guest) float64 {
	share := float64(len(g.took)) * float64(g.blocks*blockBytes) * float64(m.perByte) / float64(measuredFor)
	if m.shared {
		share *= float64(len(g.on))
	}
	return share
}

var (
	databaseGuest = guest{volume: 1, blocks: 1, depth: 1, flags: wire.FlagDurable}
	flushingGuest = guest{volume: 1, blocks: 1, depth: 1, flushes: true}
	streamGuest   = guest{volume: 2, blocks: 256, depth: 4}
)

func TestVolumeBelowItsShareNeverWaits(t *testing.T) {
	for name, model := range diskModels {
		for _, g := range []guest{ // 8 MiB/s each
			{volume: 2, blocks: 4, depth: 4, every: 8 * time.Millisecond},
			{volume: 2, blocks: 256, depth: 1, every: 125 * time.Millisecond},
		} {
			plain := newReplicaSet(t, model)
			for _, m := range plain.stores {
				m.s.fair.off = true
			}
			got, want := newReplicaSet(t, model).measure(0, g, databaseGuest)[0], plain.measure(0, g, databaseGuest)[0]
			if got.yielded > 0 || !slices.Equal(got.took, want.took) {
				t.Errorf("%s, %d blocks: %d replies yielded, and writes took up to %v instead of %v", name, g.blocks, got.yielded, slices.Max(got.took), slices.Max(want.took))
			}
		}
	}
}

func TestReplicatedDatabaseAndStreamShareTheDisks(t *testing.T) {
	for load, guests := range map[string][]guest{
		"durable writes":            {databaseGuest, streamGuest},
		"flushes":                   {flushingGuest, streamGuest},
		"a stream of small commits": {databaseGuest, {volume: 2, blocks: 16, depth: 64, flags: wire.FlagDurable}},
	} {
		for name, model := range diskModels {
			if name == "fast" && load != "durable writes" { // it takes gigabytes of writes
				continue
			}
			alone := newReplicaSet(t, model).measure(0, guests[0])[0]
			seen := newReplicaSet(t, model).measure(16*roundLength, guests...) // once the first burst is paid back
			kept, share := float64(len(seen[0].took))/float64(len(alone.took)), model.diskShare(seen[1])
			t.Logf("%s, %s: the database keeps %.2f, and the stream has %.2f", load, name, kept, share)
			least := 0.4
			if name == "slow" && guests[1].flags != 0 { // the stream's own plain syncs are not charged
				least = 1.0 / 3
			}
			if kept < least || share < 0.3 {
				t.Errorf("%s, %s: the shares are unfair", load, name)
			}
		}
	}
}

func TestStoresWithDifferentStreamsYieldTogether(t *testing.T) {
	model := diskModels["cached"]
	alone, r := newReplicaSet(t, model).measure(0, databaseGuest)[0], newReplicaSet(t, model)
	for i := range r.stores {
		r.start(guest{volume: ids.VolumeID(2 + i), blocks: 256 >> i, depth: 8, on: r.stores[i : i+1]})
		r.run(roundLength / 3)
	}
	if db := r.measure(time.Second, databaseGuest)[0]; 10*len(db.took) < 4*len(alone.took) {
		t.Errorf("the database keeps %d of %d commits", len(db.took), len(alone.took))
	}
}

func TestSharesDoNotDependOnDepthOrRequestSize(t *testing.T) {
	model := diskModels["cached"]
	alone := newReplicaSet(t, model).measure(0, databaseGuest)[0]
	seen := newReplicaSet(t, model).measure(3*time.Second, databaseGuest, guest{volume: 5, blocks: 4, depth: 4, every: 8 * time.Millisecond},
		streamGuest, guest{volume: 3, blocks: 256, depth: 32}, guest{volume: 4, blocks: 16, depth: 16})
	shares := []float64{model.diskShare(seen[2]), model.diskShare(seen[3]), model.diskShare(seen[4])}
	if slices.Min(shares) < 0.08 || slices.Max(shares) > 1.5*slices.Min(shares) {
		t.Errorf("the streams have %.2f of the disk", shares)
	}
	if 10*len(seen[0].took) < 4*len(alone.took) || seen[1].yielded > 0 {
		t.Errorf("the database keeps %d of %d commits, and the light guest has yielded %d times", len(seen[0].took), len(alone.took), seen[1].yielded)
	}
}

func TestStreamHasTheDiskWhenTheDatabaseStops(t *testing.T) {
	r := newReplicaSet(t, diskModels["shared"])
	seen := r.measure(0, databaseGuest, streamGuest)
	seen[0].stopped = true
	r.run(8 * roundLength)
	stream := seen[1]
	stream.took, stream.yielded = nil, 0
	if r.run(measuredFor); stream.yielded > 0 || r.model.diskShare(stream) < 0.95 {
		t.Errorf("the stream has %.2f of the disk, and has yielded %d times", r.model.diskShare(stream), stream.yielded)
	}
}

// A writer excludes a replica that sends no reply for a second, whatever the reply's flags will be. With
// the deeper queues, more than half of maxWaiting would be held.
func TestManyStreamsAreNeitherStalledNorRefused(t *testing.T) {
	for _, depth := range []int{2, 6} {
		r := newReplicaSet(t, diskModels["cached"])
		r.stores = r.stores[:1]
		guests := []guest{databaseGuest}
		for v := range ids.VolumeID(24) {
			guests = append(guests, guest{volume: 2 + v, blocks: 256, depth: depth})
		}
		seen := r.measure(6*time.Second, guests...)
		for _, g := range seen[1:] {
			if g.stopped = true; len(g.took) == 0 || g.yielded == 0 || g.silent > 3*time.Second/4 {
				t.Errorf("depth %d: volume %d has %d writes, up to %v apart, and has yielded %d times", depth, g.volume, len(g.took), g.silent, g.yielded)
			}
		}
		if r.run(2 * time.Second); r.stores[0].s.waitingBytes != 0 {
			t.Errorf("depth %d: %d bytes still wait", depth, r.stores[0].s.waitingBytes)
		}
	}
}

func TestHeldVolumeProgressesWhileASyncHangs(t *testing.T) {
	w := newTimed(t)
	w.database(0)
	writes := w.stream()
	w.run(6 * roundLength)
	w.syncDelay = time.Minute
	for range 3 {
		*writes = nil
		if w.run((maxHeldRounds + 1) * roundLength); len(*writes) == 0 {
			t.Fatal("the stream gets no reply")
		}
	}
}

func TestSharesSurviveClockStepsAndHangs(t *testing.T) {
	model := diskModels["shared"]
	alone := newReplicaSet(t, model).measure(0, databaseGuest)[0]
	for name, fault := range map[string]func(*modelStore){
		"step back":    func(m *modelStore) { m.skew -= time.Minute + roundLength/2 },
		"step forward": func(m *modelStore) { m.skew += time.Minute + roundLength/2 },
		"hang":         func(m *modelStore) { *m.idleAt += 5 * time.Second; m.run(5 * time.Second) },
	} {
		r := newReplicaSet(t, model)
		seen := r.measure(0, databaseGuest, streamGuest, guest{volume: 3, blocks: 4, depth: 1, every: 10 * time.Millisecond})
		fault(r.stores[0])
		r.run(8 * roundLength)
		db, stream, light := seen[0], seen[1], seen[2]
		db.took, stream.took = nil, nil
		r.run(measuredFor)
		t.Logf("%s: %d of %d commits, and the stream has %.2f", name, len(db.took), len(alone.took), model.diskShare(stream))
		if 4*len(db.took) < len(alone.took) || model.diskShare(stream) < 0.25 || light.yielded > 0 {
			t.Errorf("%s: the shares are unfair; the light guest has yielded %d times", name, light.yielded)
		}
	}
}

// A stream has the disk until it is burstCharge ahead. The database gets that time back.
func TestDatabaseKeepsItsShareWhileAStreamBegins(t *testing.T) {
	for _, name := range []string{"cached", "shared", "shared, cached"} {
		alone := newReplicaSet(t, diskModels[name]).measure(0, databaseGuest)[0]
		db := newReplicaSet(t, diskModels[name]).measure(0, databaseGuest, streamGuest)[0]
		if 2*len(db.took) < len(alone.took) {
			t.Errorf("%s: the database keeps %d of %d commits", name, len(db.took), len(alone.took))
		}
	}
}
