// This file drives a store directly with generated requests.

package bench

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/loop"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// benchBoot is the boot ID for all stores. It never changes, because the machine does not reboot.
const benchBoot = "bench"

// stepEvery is how often a host drives its stores.
const stepEvery = 100 * time.Millisecond

// openStore is a store that runs as it does in a host.
type openStore struct {
	*store.Store
	path  string
	close func() error // keeps the file, unlike remove
}

// makeStore formats a store in a preallocated file, as a host does by default. segmentBytes may be 0.
func (b *storeBench) makeStore(name string, size, segmentBytes int64) (*openStore, error) {
	d, err := disk.Create(b.path(name), size)
	if err != nil {
		return nil, err
	}
	if err = d.Reserve(); err == nil {
		err = store.Make(d, store.Format{ID: ids.NewStoreID(), Incarnation: 1, SegmentBytes: segmentBytes})
	}
	if err = errors.Join(err, d.Close()); err != nil {
		return nil, err
	}
	return runStore(b.path(name), storeCaches{})
}

// storeCaches are sizes in bytes. With zeros, the index has its default, and every read goes to the disk.
type storeCaches struct {
	index int64
	read  uint64
}

func runStore(path string, caches storeCaches) (*openStore, error) {
	return runStoreWithTicks(path, caches, stepEvery)
}

// reopen closes the store, and opens it with other caches.
func (o *openStore) reopen(caches storeCaches) error {
	if err := o.close(); err != nil {
		return err
	}
	again, err := runStore(o.path, caches)
	if err == nil {
		*o = *again
	}
	return err
}

// openStaged opens a store's file behind a staging area, as a host does.
func openStaged(path string) (*disk.Stage, *mount.StageFile, error) {
	f, err := disk.Open(path)
	if err != nil {
		return nil, nil, err
	}
	label, err := store.ReadLabel(f)
	if err = errors.Join(err, f.Reserve()); err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	staging, err := mount.OpenStageFile(filepath.Dir(path), label.ID)
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return staging.Stage(f), staging, nil
}

func runStoreWithTicks(path string, caches storeCaches, every time.Duration) (*openStore, error) {
	cache, err := blockcache.New(caches.read)
	if err != nil {
		return nil, err
	}
	d, staging, err := openStaged(path)
	if err != nil {
		return nil, err
	}
	s, err := store.Open(store.Config{Disk: d, Stage: d, BootID: benchBoot, IndexBytes: caches.index, Cache: cache})
	if err != nil {
		return nil, errors.Join(err, d.Close(), staging.Close(false))
	}
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		t := time.NewTicker(every)
		defer t.Stop()
		for start := time.Now(); ; {
			select {
			case <-stop:
				return
			case <-t.C:
				s.Step(time.Since(start))
			}
		}
	}()
	return &openStore{Store: s, path: path, close: sync.OnceValue(func() error {
		close(stop)
		<-done
		return errors.Join(s.Close(), d.Close(), staging.Close(true))
	})}, nil
}

func (o *openStore) remove() error {
	return errors.Join(o.close(), os.Remove(o.path))
}

// volumeID is the only volume of the benchmark's stores.
const volumeID ids.VolumeID = 1

// chunkBlocks is the default size of a chunk.
const chunkBlocks = 16384

// load describes a stream of requests.
type load struct {
	depth int
	flush bool // each write is followed by a flush, and completes with it
	count int  // number of operations; 0: run for the duration in each
	each  time.Duration
	next  func(q *wire.Request) // fills in a request of the load
	timed func(time.Duration)   // if set, receives the latency of each operation
	// onLoop starts the load on an event loop, as a host does. Its disk reads are then asynchronous, and their
	// replies keep it there.
	onLoop bool
}

// loadResult is how a load went.
type loadResult struct {
	ops     int
	took    time.Duration
	cpu     time.Duration
	longest time.Duration
}

func (r loadResult) perS() float64  { return float64(r.ops) / r.took.Seconds() }
func (r loadResult) cpuUs() float64 { return float64(r.cpu.Nanoseconds()) / 1000 / float64(r.ops) }
func (r loadResult) pair() pair     { return pair{own: r.perS(), cpu: r.cpuUs()} }

// slot is one request in flight at a time.
type slot struct {
	q     wire.Request
	since time.Time
	flush bool // the flush is under way
}

// runner is a load in progress. Replies that arrive during a submission are handled by the
// submitting goroutine.
type runner struct {
	load
	s     *store.Store
	slots []slot

	mu      sync.Mutex // guards the fields below
	ready   []uint64
	busy    bool
	flying  int
	ops     int
	stopped bool
	longest time.Duration
	err     error
	end     time.Time
	done    chan struct{}
}

// run runs a load to completion.
func (o *openStore) run(ctx context.Context, l load) (loadResult, error) {
	r := &runner{load: l, s: o.Store, slots: make([]slot, l.depth), flying: l.depth, done: make(chan struct{})}
	for i := range r.slots {
		r.ready = append(r.ready, uint64(i))
		r.slots[i].flush = true // as if an operation had just completed
	}
	r.ops = -l.depth
	cancel := context.AfterFunc(ctx, func() { r.mu.Lock(); r.stopped = true; r.mu.Unlock() })
	defer cancel()
	start, cpu := time.Now(), ownCPU()
	r.end = start.Add(l.each)
	begin := func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.refill()
	}
	if !l.onLoop {
		begin()
	} else if home, err := loop.For(volumeName); err != nil {
		return loadResult{}, err
	} else {
		home.NewTask().Run(begin)
	}
	<-r.done
	return loadResult{ops: r.ops, took: time.Since(start), cpu: ownCPU() - cpu, longest: r.longest}, r.err
}

// Replies receives the store's replies.
func (r *runner) Replies(rs []*wire.Reply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, rep := range rs {
		if rep.Status != status.OK && r.err == nil {
			r.err, r.stopped = rep.Err(), true
		}
		r.ready = append(r.ready, rep.ID)
		client.Discard(rep) // as a gateway does; otherwise each read would allocate its buffer
	}
	if !r.busy {
		r.refill()
	}
}

// refill submits requests until no slot is ready. The caller holds r.mu, which refill releases
// while it submits.
func (r *runner) refill() {
	r.busy = true
	var qs []*wire.Request
	for len(r.ready) > 0 {
		now := time.Now()
		if r.count == 0 && now.After(r.end) {
			r.stopped = true
		}
		qs = qs[:0]
		for _, id := range r.ready {
			s := &r.slots[id]
			if r.flush && !s.flush {
				s.flush = true
				s.q = wire.Request{ID: id, Kind: wire.Flush, Volume: volumeID}
				qs = append(qs, &s.q)
				continue
			}
			if r.ops++; !s.since.IsZero() {
				r.longest = max(r.longest, now.Sub(s.since))
				if r.timed != nil {
					r.timed(now.Sub(s.since))
				}
			}
			if r.stopped || r.count > 0 && r.ops+r.flying > r.count {
				r.flying--
				continue
			}
			s.flush, s.since = false, now
			s.q.ID = id
			r.next(&s.q)
			qs = append(qs, &s.q)
		}
		r.ready = r.ready[:0]
		if len(qs) > 0 {
			r.mu.Unlock()
			r.s.Submit(qs, r)
			r.mu.Lock()
		}
	}
	r.busy = false
	if r.flying == 0 {
		close(r.done)
	}
}

// ownCPU is the processor time that this process has used.
func ownCPU() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &ts); err != nil {
		panic("CLOCK_PROCESS_CPUTIME_ID: " + err.Error()) // every Linux kernel has this clock
	}
	return time.Duration(ts.Nano())
}

// requestMaker generates requests over a range of the volume's blocks. All writes carry the same
// incompressible data and differ only in their versions.
type requestMaker struct {
	blocks int // of the range
	rng    *rand.Rand
	data   []byte
	sums   [][]uint32 // a ring: one is in use per slot, plus one
	turn   int
	ctr    uint64
	at     int // position of a sequential load
}

func newMaker(blocks int) *requestMaker {
	m := &requestMaker{blocks: blocks, rng: rand.New(rand.NewPCG(1, 2)), data: make([]byte, wire.MaxIO*ids.BlockSize)}
	for i := range m.data {
		m.data[i] = byte(m.rng.Uint32())
	}
	for range 256 {
		m.sums = append(m.sums, make([]uint32, wire.MaxIO))
	}
	return m
}

// write fills in a write of n blocks.
func (m *requestMaker) write(q *wire.Request, block, n int) {
	m.ctr++
	m.turn = (m.turn + 1) % len(m.sums)
	sums := m.sums[m.turn][:n]
	*q = wire.Request{ID: q.ID, Kind: wire.Write, Volume: volumeID, Chunk: ids.ChunkID(1 + block/chunkBlocks), Block: ids.Block(block % chunkBlocks),
		Count: uint32(n), Version: ids.MakeVersion(1, m.ctr), Data: m.data[:n*ids.BlockSize], Sums: sums}
	for i := range sums {
		sums[i] = wire.BlockSum(q.Volume, q.Chunk, 0, q.Block+ids.Block(i), q.Version, q.Data[i*ids.BlockSize:(i+1)*ids.BlockSize])
	}
}

func (m *requestMaker) read(q *wire.Request, block, n int) {
	into := q.Into
	if len(into) < n*ids.BlockSize {
		into = make([]byte, n*ids.BlockSize)
	}
	*q = wire.Request{ID: q.ID, Kind: wire.Read, Volume: volumeID, Chunk: ids.ChunkID(1 + block/chunkBlocks), Block: ids.Block(block % chunkBlocks), Count: uint32(n), Into: into}
}

func (m *requestMaker) randomWrite(q *wire.Request) { m.write(q, m.rng.IntN(m.blocks), 1) }
func (m *requestMaker) randomRead(q *wire.Request)  { m.read(q, m.rng.IntN(m.blocks), 1) }

// bigBlocks is 1 MiB.
const bigBlocks = 256

func (m *requestMaker) step() int {
	at := m.at
	m.at = (m.at + bigBlocks) % (m.blocks / bigBlocks * bigBlocks)
	return at
}
func (m *requestMaker) bigWrite(q *wire.Request) { m.write(q, m.step(), bigBlocks) }
func (m *requestMaker) bigRead(q *wire.Request)  { m.read(q, m.step(), bigBlocks) }
