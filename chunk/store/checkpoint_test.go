package store

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// paged is a store with checkpoints that the test drives manually.
type paged struct {
	t     *testing.T
	d     *disk.Mem
	s     *Store
	now   time.Duration
	ctr   uint64
	every int64 // CheckpointBytes
	index int64 // IndexBytes
}

func newPaged(t *testing.T, every, index int64) *paged {
	p := &paged{t: t, d: formatMem(t), every: every, index: index}
	p.open("boot-1")
	return p
}

// reopen is like kill, but reads no page itself.
func (p *paged) reopen(boot string) {
	p.t.Helper()
	p.d = p.d.Crash(1, 100)
	p.open(boot)
}

func (p *paged) wantCounters() {
	p.t.Helper()
	if why := figures(p.s); why != "" {
		p.t.Fatal(why)
	}
}

// evictAll merges all regions, and empties the cache.
func (p *paged) evictAll() {
	p.t.Helper()
	limit := p.s.idx.limit
	p.s.LimitMemory(1, 1<<30)
	for i := 0; p.s.idx.memory() > 0; i++ {
		if p.step(1); i == 100 {
			p.t.Fatalf("%d bytes of the index stay in memory", p.s.idx.memory())
		}
	}
	p.s.LimitMemory(uint64(limit), 1<<30)
}

func (p *paged) open(boot string) {
	p.t.Helper()
	s, err := Open(Config{Disk: p.d, BootID: boot, CheckpointBytes: p.every, IndexBytes: p.index})
	if err != nil {
		p.t.Fatal(err)
	}
	p.s = s
}

// kill simulates a kill and reopens the store.
func (p *paged) kill() {
	p.t.Helper()
	p.d = p.d.Crash(1, 100)
	p.open("boot-1")
	if n := p.s.Usage().Note; n != "" {
		p.t.Fatal(n)
	}
	if why := figures(p.s); why != "" {
		p.t.Fatal(why)
	}
}

func (p *paged) step(n int) {
	for range n {
		p.now += 2 * time.Second
		p.s.Step(p.now)
	}
}

func (p *paged) write(c ids.ChunkID, b ids.Block, n int, val uint64) {
	p.t.Helper()
	p.ctr++
	mustOK(p.t, ask(p.s, put(c, b, n, ids.MakeVersion(1, p.ctr), val)))
}

func (p *paged) holds(c ids.ChunkID, b ids.Block, n int, val uint64) {
	p.t.Helper()
	r := mustOK(p.t, ask(p.s, readOf(c, b, uint32(n), 0)))
	for i := range n {
		if !bytes.Equal(r.Data[i*blockBytes:(i+1)*blockBytes], blockOf(val+uint64(i))) {
			p.t.Fatalf("chunk %d block %d has other data", c, int(b)+i)
		}
	}
}

// checkpoint takes exactly one checkpoint.
func (p *paged) checkpoint() root {
	p.t.Helper()
	p.s.cfg.CheckpointBytes = 1
	before := append([]root(nil), p.s.roots...)
	for i := 0; len(p.s.roots) == 0 || len(before) > 0 && p.s.roots[0] == before[0]; i++ {
		if p.step(1); i == 1000 {
			p.t.Fatal("no checkpoint is made")
		}
	}
	p.s.cfg.CheckpointBytes = 1 << 60
	p.step(2)
	return p.s.roots[0]
}

// reads counts the bytes read from a disk.
type reads struct {
	*disk.Mem
	bytes int64
}

func (r *reads) Submit(op *disk.Op) {
	if op.Kind == disk.Read {
		for _, b := range op.Bufs {
			r.bytes += int64(len(b))
		}
	}
	r.Mem.Submit(op)
}

func (r *reads) ReadNow(b []byte, off int64) bool {
	r.bytes += int64(len(b))
	return r.Mem.ReadNow(b, off)
}

// With a checkpoint, Open reads only the log after it. Without one, it reads the whole log.
func TestCheckpointShortensReplay(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	for i := range 12 {
		p.write(1, ids.Block(100*i), 100, uint64(1000*i))
	}
	r := p.checkpoint()
	p.write(2, 0, 10, 77)
	cost := func() int64 {
		d := &reads{Mem: p.d.Crash(1, 100)}
		s, err := Open(Config{Disk: d, BootID: testBoot})
		if err != nil {
			t.Fatal(err)
		}
		opening := d.bytes
		for i := range 12 {
			q := mustOK(t, ask(s, readOf(1, ids.Block(100*i), 100, 0)))
			for j := range 100 {
				if !bytes.Equal(q.Data[j*blockBytes:(j+1)*blockBytes], blockOf(uint64(1000*i+j))) {
					t.Fatalf("block %d has other data", 100*i+j)
				}
			}
		}
		return opening
	}
	with := cost()
	p.d.Flip(r.manifest.off, 1)
	if without := cost(); with*2 > without {
		t.Fatalf("%d bytes read with a checkpoint, %d without", with, without)
	}
}

// A checkpoint with missing or altered parts is ignored in favour of the log.
func TestCheckpointIgnoredIfInvalid(t *testing.T) {
	harm := map[string]func(*disk.Mem, blob){
		"lost":    func(d *disk.Mem, at blob) { replaceBlob(t, d, at, make([]byte, at.size)) },
		"flipped": func(d *disk.Mem, at blob) { d.Flip(at.off+int64(at.size)/2, 1) },
	}
	for name, f := range harm {
		for part := range 2 {
			p := newPaged(t, 1<<60, 0)
			p.write(1, 0, 300, 1)
			p.checkpoint()
			p.write(1, 10, 300, 5000)
			r := p.checkpoint()
			p.write(1, 20, 10, 9000)
			f(p.d, []blob{r.manifest.blob, p.s.journal.pieces[len(p.s.journal.pieces)-1].blob}[part])
			if p.kill(); len(p.s.roots) != 0 {
				t.Fatalf("%s: a void checkpoint is used: %+v", name, p.s.roots)
			}
			p.holds(1, 0, 10, 1)
			p.holds(1, 10, 10, 5000)
			p.holds(1, 20, 10, 9000)
			p.holds(1, 30, 280, 5020)
			p.checkpoint()
			p.kill()
			p.holds(1, 30, 280, 5020)
		}
	}
}

// replaceBlob overwrites a blob durably.
func replaceBlob(t *testing.T, d *disk.Mem, at blob, content []byte) {
	t.Helper()
	off, size := at.aligned()
	b := make([]byte, size)
	err := disk.ReadAt(d, b, off)
	if copy(at.within(b), content); err == nil {
		err = errors.Join(disk.WriteAt(d, b, off), disk.SyncAll(d))
	}
	if err != nil {
		t.Fatal(err)
	}
}

// If the disk returns an older version of a page, the store stops instead of answering from it. The next
// Open does not use the checkpoint.
func TestLostIndexPageStopsStore(t *testing.T) {
	p := newPaged(t, 1<<60, pageBytes)
	var versions [2][]byte
	var at blob
	for i := range versions {
		p.write(1, 0, 30, uint64(5000*i))
		p.evictAll()
		p.checkpoint()
		at = p.s.chunkOf(1, 1, 0).regions[0].blob
		versions[i], _ = p.s.readBlob(at, func([]byte) bool { return true })
	}
	if len(versions[0]) == 0 || len(versions[0]) > len(versions[1]) || !p.s.idx.evictedAt(p.s.chunkOf(1, 1, 0), 0) {
		t.Fatalf("the page's versions have %d and %d bytes, or it is in memory", len(versions[0]), len(versions[1]))
	}
	replaceBlob(t, p.d, at, versions[0])
	if r := ask(p.s, readOf(1, 0, 1, 0)); r.Status != status.Shutdown {
		t.Fatalf("a read of it is answered %v", r.Err())
	}
	if u := p.s.Usage(); u.State == "ok" {
		t.Fatal("the store goes on")
	}
	p.reopen("boot-1")
	p.holds(1, 0, 30, 5000)
}

// A drop is remembered while a usable checkpoint predates it, even if no segment is older.
func TestDropsOutliveCheckpoints(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 0, 40, 1)
	p.write(2, 0, 40, 500)
	p.checkpoint()
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 2}))
	lsn := p.s.lsn
	for i := range 40 {
		p.write(1, 0, 40, uint64(1000*i))
		p.step(3)
	}
	for _, g := range p.s.segs {
		if g.gen != 0 && g.gen < lsn {
			t.Fatalf("segment %d is as old as the drop", g.n)
		}
	}
	p.kill()
	if r := ask(p.s, readOf(2, 0, 40, 0)); r.Status != status.NotFound {
		t.Fatalf("the dropped chunk is back: %v, empty %v", r.Err(), empty(r.Data))
	}
	p.checkpoint() // two checkpoints after the drop
	p.checkpoint()
	for i := range 40 {
		p.write(1, 0, 40, uint64(1000*i))
		p.step(3)
	}
	if len(p.s.drops) != 0 {
		t.Fatalf("%d drops are still remembered", len(p.s.drops))
	}
	p.kill()
	if r := mustOK(t, ask(p.s, readOf(2, 0, 40, 0))); !empty(r.Data) {
		t.Fatal("the dropped chunk is back")
	}
}

// lateArea holds the writes of the index area.
type lateArea struct {
	*disk.Mem
	s    *Store
	held []*disk.Op
}

func (d *lateArea) Submit(op *disk.Op) {
	if op.Kind == disk.Write && d.s.segOf(uint64(op.Off/blockBytes)).state == segIndex {
		d.held = append(d.held, op)
		return
	}
	d.Mem.Submit(op)
}

// release completes the held writes, and holds no more.
func (d *lateArea) release() {
	d.s.disk = d.Mem
	for _, op := range d.held {
		d.Mem.Submit(op)
	}
}

// The same holds for a store's first checkpoint, between its cut and its root.
func TestDropsOutliveACheckpointInProgress(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(2, 0, 40, 500)
	d := &lateArea{Mem: p.d, s: p.s}
	p.s.disk = d
	if p.step(1); len(d.held) != 1 || p.s.ckpt.phase != checkpointWriting || len(p.s.roots) > 0 {
		t.Fatalf("the checkpoint is in phase %d: the test shows nothing", p.s.ckpt.phase)
	}
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1, Chunk: 2}))
	for i := range 10 {
		p.write(1, 0, 40, uint64(1000*i))
		p.step(3)
	}
	p.s.disk = p.d
	if p.d.Submit(d.held[0]); len(p.s.roots) != 1 {
		t.Fatal("the checkpoint has not ended")
	}
	if p.kill(); p.s.Usage().LiveBytes != 40*blockBytes {
		t.Errorf("the dropped chunk is back: %+v", p.s.Usage())
	}
}

// No checkpoint begins while a dropped volume is being removed from the index. It would contain
// pages of that volume although it follows the drop.
func TestCheckpointWaitsForDropToFinish(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	for c := ids.ChunkID(1); c <= 3; c++ { // 2,048 pages each
		p.ctr++
		mustOK(t, ask(p.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Count: maxChunkBlocks, Version: ids.MakeVersion(1, p.ctr)}))
	}
	p.checkpoint()
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Drop, Volume: 1}))
	p.s.cfg.CheckpointBytes = 1
	old := p.s.roots[0]
	for i := 0; p.s.roots[0] == old; i++ {
		if p.step(1); i == 1000 {
			t.Fatal("no checkpoint is made")
		}
	}
	if n := p.s.idx.existing; n != 0 {
		t.Fatalf("the checkpoint behind the drop has %d pages", n)
	}
	p.kill()
	if len(p.s.vols) != 0 {
		t.Fatal("the volume is back")
	}
}

// While the index cannot be written, changes wait once its memory is exhausted, and reads go on. Everything
// resumes with the disk.
func TestIndexBackpressureWhenWritesHang(t *testing.T) {
	const limit, blocks = 400, 20000
	p := &paged{t: t, d: formatSegments(t, 600), every: 1 << 60, index: limit}
	p.open(testBoot)
	p.write(1, 0, 1, 0)
	d, box := &lateArea{Mem: p.d, s: p.s}, newInbox()
	p.s.disk = d
	end := ids.Block(0)
	for ; end < blocks && len(p.s.waiting) == 0; end += 100 {
		p.ctr++
		q := put(1, end, 100, ids.MakeVersion(1, p.ctr), uint64(end))
		q.ID = uint64(end)
		p.s.Submit([]*wire.Request{&q}, box)
	}
	if held := p.s.idx.deltaMemory; len(p.s.waiting) == 0 || held > limit+maxRegionBytes*5/4 {
		t.Fatalf("%d changes wait, and the deltas take %d bytes", len(p.s.waiting), held)
	}
	p.holds(1, 0, 1, 0)
	d.release()
	if p.step(50); len(p.s.waiting) > 0 || p.s.idx.memory() > limit {
		t.Fatalf("%d changes are not answered, and the index takes %d bytes", len(p.s.waiting), p.s.idx.memory())
	}
	p.checkpoint()
	p.kill()
	for b := ids.Block(0); b < end; b += 100 {
		mustOK(t, box.got[uint64(b)])
		p.holds(1, b, 100, uint64(b))
	}
}

// Requests continue while a checkpoint is being written, and the root waits for it.
func TestCheckpointDoesNotBlockRequests(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 0, 300, 1)
	d := &lateArea{Mem: p.d, s: p.s}
	p.s.disk = d
	if p.step(1); len(d.held) == 0 {
		t.Fatal("no checkpoint is being written")
	}
	p.write(1, 0, 100, 4000)
	p.step(2)
	if len(p.s.roots) != 0 {
		t.Fatal("the root did not wait")
	}
	p.holds(1, 0, 100, 4000)
	if d.release(); len(p.s.roots) != 1 {
		t.Fatal("no root")
	}
	p.kill()
	if len(p.s.roots) != 1 {
		t.Fatal("the checkpoint was not used")
	}
	p.holds(1, 0, 100, 4000)
	p.holds(1, 100, 200, 101)
}

// Every opening has a unique number. Together with a segment's gen, it distinguishes the segment's
// uses.
func TestOpeningNumbersAreUnique(t *testing.T) {
	p := newPaged(t, 1, 0)
	seen := map[uint32]bool{}
	for i := range 30 {
		if seen[p.s.opening] {
			t.Fatalf("opening %d comes twice", p.s.opening)
		}
		seen[p.s.opening] = true
		p.write(1, 0, 50, uint64(i))
		if i%3 == 0 {
			p.step(4)
		}
		p.d = p.d.Crash(uint64(i), 50*(i%3))
		p.open(bootName(i % 20))
		for _, g := range p.s.segs {
			if g.state != segFree && g != p.s.open && g.opening >= p.s.opening {
				t.Fatalf("opening %d has number %d, segment %d is of opening %d", i, p.s.opening, g.n, g.opening)
			}
		}
	}
}

// A checkpoint that ends right after a segment was started puts its root in the same batch as the
// segment's head. The head must still be valid. Otherwise the next Open would use an older head,
// look for segments freed since, and report damage.
func TestCheckpointRootSharesBatchWithHead(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	for round := range 6 {
		p.write(1, 0, 40, uint64(1000*round))
		p.checkpoint()
		var out outbox
		p.s.mu.Lock()
		err := p.s.openSegment()
		if err == nil {
			p.s.ckpt.on, p.s.ckpt.phase, p.s.ckpt.frees = true, checkpointSynced, nil
			err = p.s.stepCheckpoint()
		}
		p.s.pump(&out)
		p.s.unlock(&out)
		if err != nil {
			t.Fatal(err)
		}
		p.step(3) // and the earlier segments are freed
	}
	p.kill()
	p.holds(1, 0, 40, 5000)
}

// lateWrites holds writes until they are released.
type lateWrites struct {
	*disk.Mem
	late bool
	held []*disk.Op
}

func (d *lateWrites) Submit(op *disk.Op) {
	if d.late && op.Kind == disk.Write {
		d.held = append(d.held, op)
		return
	}
	d.Mem.Submit(op)
}

// A checkpoint is cut while a batch is still open. The records that follow the cut must be replayed.
func TestCheckpointExcludesOpenBatch(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 0, 10, 1)
	if err := p.s.Close(); err != nil {
		t.Fatal(err)
	}
	d := &lateWrites{Mem: p.d}
	s, err := Open(Config{Disk: d, BootID: "boot-1", CheckpointBytes: 1})
	if err != nil {
		t.Fatal(err)
	}
	box, n := newInbox(), uint64(0)
	write := func(c ids.ChunkID, val uint64) {
		n++
		q := put(c, 0, 10, ids.MakeVersion(2, n), val)
		q.ID = n
		s.Submit([]*wire.Request{&q}, box)
	}
	d.late = true
	write(1, 1000) // in flight
	write(2, 2000) // the next batch
	before := s.lsn
	if s.Step(time.Second); s.ckpt.phase != checkpointWriting || s.ckpt.root.from != before {
		t.Fatalf("no cut of the log up to %d: %+v", before, s.ckpt)
	}
	write(3, 3000)
	d.late = false
	for len(d.held) > 0 {
		op := d.held[0]
		d.held = d.held[1:]
		d.Mem.Submit(op)
	}
	for id := range n {
		mustOK(t, box.got[id+1])
	}
	p.kill()
	if len(p.s.roots) == 0 {
		t.Fatal("the checkpoint was not used")
	}
	for c := range ids.ChunkID(3) {
		p.holds(c+1, 0, 10, 1000*uint64(c+1))
	}
}

// A checkpoint is cut while the open batch is still empty. That batch stays open, and the records that it
// takes afterwards must be replayed.
func TestCheckpointExcludesEmptyBatch(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 0, 10, 1)
	p.checkpoint()
	d, box := &lateWrites{Mem: p.d, late: true}, newInbox()
	p.s.disk = d
	write := func(c ids.ChunkID) {
		q := put(c, 0, 10, ids.MakeVersion(2, uint64(c)), 1000*uint64(c))
		q.ID = uint64(c)
		p.s.Submit([]*wire.Request{&q}, box)
	}
	write(2) // in flight
	var out outbox
	p.s.mu.Lock()
	err := p.s.makeRoom(batchRoom, 0)
	empty := p.s.lsn
	p.s.beginCheckpoint()
	p.s.proceed(&out)
	p.s.unlock(&out)
	if write(3); err != nil || p.s.ckpt.phase != checkpointWriting || p.s.lsn != empty {
		t.Fatalf("the last write is not in the batch that was open at the cut: the test shows nothing (%v)", err)
	}
	d.late = false
	for _, op := range d.held {
		d.Mem.Submit(op)
	}
	mustOK(t, box.got[3])
	if p.kill(); len(p.s.roots) == 0 || p.s.roots[0].from+1 < empty {
		t.Fatalf("the checkpoint was not used: %+v", p.s.roots)
	}
	p.holds(2, 0, 10, 2000)
	p.holds(3, 0, 10, 3000)
}

// A slowly written store takes a checkpoint after a while, and one that is about to stop takes it
// immediately. Neither does so for a short log.
func TestCheckpointWhenIdleAndBeforeStop(t *testing.T) {
	for name, cause := range map[string]func(p *paged){
		"time passes":     func(p *paged) { p.step(int(lateCheckpointAfter / time.Second)) },
		"it is asked for": func(p *paged) { p.s.Checkpoint() },
	} {
		p := newPaged(t, 1<<60, 0)
		before := p.checkpoint()
		for i := range 300 {
			p.write(ids.ChunkID(1+i), 0, 1, 7)
		}
		if cause(p); p.s.roots[0] != before {
			t.Errorf("%s: a checkpoint for %d bytes", name, p.s.checkpointLag())
		}
		before = p.checkpoint()
		p.write(1, 0, 1, 8)
		p.s.ckpt.loggedBefore -= lateCheckpointBytes
		if p.step(3); p.s.roots[0] != before {
			t.Errorf("%s: the checkpoint has not waited for that", name)
		}
		if cause(p); p.s.roots[0] == before || p.s.Checkpointing() {
			t.Errorf("%s: no checkpoint is made", name)
		}
		p.kill()
		p.holds(1, 0, 1, 8)
		p.holds(300, 0, 1, 7)
	}
}
