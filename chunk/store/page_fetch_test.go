package store

import (
	"bytes"
	"slices"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// lateIndex is a disk that completes a read of the index when the test calls its function in pending.
type lateIndex struct {
	*disk.Mem
	s       *Store
	pending *[]func()
	fails   bool // such reads fail at once
}

func (d *lateIndex) Submit(op *disk.Op) {
	switch {
	case op.Kind != disk.Read || op.Off < offset(logStart) || d.s.segOf(uint64(op.Off/blockBytes)).state != segIndex:
		d.Mem.Submit(op)
	case d.fails:
		op.Done(syscall.EIO)
	default:
		*d.pending = append(*d.pending, func() { d.Mem.Submit(op) })
	}
}

// evictedStore is a store with a cache of 8 pages, of which none is in memory at first. Chunks 1 to 3
// have the blocks 0 to 9.
type evictedStore struct {
	*paged
	pending []func()
	box     *inbox
	id      uint64
}

func newEvicted(t *testing.T) *evictedStore {
	e := &evictedStore{paged: newPaged(t, 1<<60, 8*pageBytes), box: newInbox()}
	for c := range ids.ChunkID(3) {
		e.write(c+1, 0, 10, 100*uint64(c+1))
	}
	e.evictAll()
	e.delay()
	return e
}

// evictAll also writes the merged pages, so that they are fetched from the disk.
func (e *evictedStore) evictAll() {
	e.paged.evictAll()
	e.checkpoint()
}

// delay makes fetches wait for deliver.
func (e *evictedStore) delay() *lateIndex {
	d := &lateIndex{Mem: e.d, s: e.s, pending: &e.pending}
	e.s.disk = d
	return d
}

// send submits a request, and returns a function that returns its reply so far.
func (e *evictedStore) send(q wire.Request) func() *wire.Reply {
	e.id++
	q.ID = e.id
	e.s.Submit([]*wire.Request{&q}, e.box)
	clear(q.Data)
	return func() *wire.Reply { return e.box.got[q.ID] }
}

// deliver completes all fetches.
func (e *evictedStore) deliver() {
	for len(e.pending) > 0 {
		f := e.pending[0]
		e.pending = e.pending[1:]
		f()
	}
}

// settle completes all fetches, and later ones at once.
func (e *evictedStore) settle() {
	e.deliver()
	e.s.disk = e.d
}

func TestMissBlocksNoOtherRequest(t *testing.T) {
	e := newEvicted(t)
	first, second := e.send(readOf(1, 3, 1, 0)), e.send(readOf(1, 4, 1, 0))
	if first() != nil || len(e.pending) != 1 {
		t.Fatalf("two reads of an evicted page started %d fetches, and the first got %v", len(e.pending), first())
	}
	e.write(4, 0, 1, 7)
	e.holds(4, 0, 1, 7)
	mustOK(t, ask(e.s, wire.Request{Kind: wire.Flush, Volume: 1}))
	e.deliver()
	if !bytes.Equal(first().Data, blockOf(103)) || !bytes.Equal(second().Data, blockOf(104)) {
		t.Error("the reads have the wrong data")
	}
}

func TestWriteDoesNotFetchItsPage(t *testing.T) {
	e := newEvicted(t)
	e.write(1, 8, 4, 500) // two of the blocks are new
	e.write(1, 11, 1, encrypted|600)
	if u := e.s.Usage(); len(e.pending) > 0 || u.LiveBytes != 32*blockBytes {
		t.Fatalf("%d fetches, and %d live blocks", len(e.pending), u.LiveBytes/blockBytes)
	}
	check := func(p *paged) {
		p.holds(1, 0, 8, 100)
		p.holds(1, 8, 3, 500)
		if r := mustOK(t, ask(p.s, readOf(1, 11, 1, 0))); r.Entries[0].Tag != tagFor(encrypted|600) {
			t.Error("the block has lost its tag")
		}
	}
	killed := *e.paged
	killed.kill()
	check(&killed)

	if e.s.Resting() {
		t.Error("the store rests with deferred changes")
	}
	e.step(quietTicks)
	e.settle()
	if e.s.idx.unsettled > 0 || figures(e.s) != "" {
		t.Fatalf("after a tick, %d blocks are deferred; %s", e.s.idx.unsettled, figures(e.s))
	}
	check(e.paged)
}

// A checkpoint saves the deltas as they are.
func TestCheckpointFetchesNoPage(t *testing.T) {
	e := newEvicted(t)
	e.write(1, 0, 1, 500)
	e.s.ckpt.loggedBefore -= lateCheckpointBytes
	before := e.s.roots[0]
	if e.s.Checkpoint(); e.s.roots[0] == before || len(e.pending) > 0 {
		t.Fatalf("no checkpoint is made, or it has started %d fetches", len(e.pending))
	}
	if e.kill(); e.s.Usage().ReplayedBytes > 4*blockBytes {
		t.Errorf("%d bytes were replayed", e.s.Usage().ReplayedBytes)
	}
	e.holds(1, 0, 1, 500)
	e.holds(1, 1, 9, 101)
}

func TestDelayedWriteLosesAgainstEvictedPage(t *testing.T) {
	e := newEvicted(t)
	late := e.send(put(3, 9, 2, ids.MakeVersion(1, 1), 900))
	if late() != nil {
		t.Fatal("it has not waited for the page")
	}
	e.settle()
	mustOK(t, late())
	e.holds(3, 9, 1, 309)
	e.holds(3, 10, 1, 901)
}

func TestDelayedWriteLosesAgainstDeferredWrite(t *testing.T) {
	e := newEvicted(t)
	e.ctr += 10
	e.write(1, 0, 1, 500)
	late := e.send(put(1, 0, 1, ids.MakeVersion(1, e.ctr-1), 900))
	e.settle()
	mustOK(t, late())
	e.holds(1, 0, 1, 500)
}

// The summary of a page with tombstones does not say which blocks are data.
func TestWriteOverEvictedTombstoneIsCounted(t *testing.T) {
	e := newEvicted(t)
	e.settle()
	mustOK(t, ask(e.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: 5, Version: ids.MakeVersion(1, e.ctr)}))
	e.evictAll()
	e.write(1, 4, 2, 500)
	if n := e.s.Usage().LiveBytes / blockBytes; n != 26 || figures(e.s) != "" {
		t.Errorf("%d live blocks; %s", n, figures(e.s))
	}
}

func TestUnsettledDeltasAreBounded(t *testing.T) {
	e := newEvicted(t)
	most := int(e.s.capacity / unsettledPart)
	e.write(4, 0, most+1, 1)
	e.settle()
	e.evictAll()
	e.delay()
	if e.write(4, 0, most, 1000); len(e.pending) > 0 {
		t.Fatal("a page is fetched below the limit")
	}
	e.write(4, ids.Block(most), 1, 2000)
	if e.deliver(); e.s.idx.unsettled > 0 {
		t.Errorf("%d deltas are unsettled", e.s.idx.unsettled)
	}
}

// A request that is not a guest's I/O runs after the parked requests of its volume.
func TestParkedRequestsKeepTheirOrder(t *testing.T) {
	e := newEvicted(t)
	list := e.send(wire.Request{Kind: wire.List, Volume: 1, Chunk: 1, Count: pageBlocks})
	digest := e.send(wire.Request{Kind: wire.Digest, Volume: 1, Chunk: 2, Count: pageBlocks, Limit: ids.MakeVersion(2, 1)})
	drop := e.send(wire.Request{Kind: wire.Drop, Volume: 1})
	if other := e.send(wire.Request{Kind: wire.Seal, Volume: 2, Epoch: 1}); other() == nil || drop() != nil {
		t.Fatalf("another volume's seal got %v, and the drop %v", other(), drop())
	}
	e.deliver()
	if len(mustOK(t, list()).Entries) != 10 || mustOK(t, digest()).Digests[0] == 0 {
		t.Errorf("the drop has overtaken the list %v or the digest %v", list(), digest())
	}
	if mustOK(t, drop()); e.s.Usage().LiveBytes != 0 {
		t.Error("the volume's blocks are still counted")
	}
}

// A writer does not wait for the replies to these announcements before it sends what depends on them.
func TestNothingOvertakesARequestThatHasNotStarted(t *testing.T) {
	for name, announcement := range map[string]wire.Request{
		"layers":   layersOf(1, [2]ids.LayerID{0}, [2]ids.LayerID{1}),
		"backfill": {Kind: wire.Digest, Flags: wire.FlagBackfill, Volume: 1, Chunk: 2, Count: pageBlocks, Limit: 1},
	} {
		e := newEvicted(t)
		e.send(readOf(1, 0, 1, 0))
		e.send(announcement)
		write, flush := e.send(put(4, 0, 1, ids.MakeVersion(2, 1), 7)), e.send(wire.Request{Kind: wire.Flush, Volume: 1})
		if write() != nil || flush() != nil {
			t.Errorf("%s: the write got %v, and the flush %v", name, write(), flush())
		}
		e.deliver()
		mustOK(t, write())
		mustOK(t, flush())
	}
}

// trimPages trims the first block of each page of a chunk.
func (e *evictedStore) trimPages(c ids.ChunkID, l ids.LayerID) {
	for n := range ids.Block(chunkPages) {
		mustOK(e.t, ask(e.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: c, Layer: l, Block: n * pageBlocks, Count: 1, Version: ids.MakeVersion(2, 1)}))
	}
	e.step(1)
}

// Newer ends a reply early instead of fetching pages that it may not reach.
func TestNewerFetchesInParts(t *testing.T) {
	e := newEvicted(t)
	e.settle()
	const chunks = 5
	for c := range ids.ChunkID(chunks) {
		e.trimPages(10+c, 0)
	}
	e.evictAll()
	q, entries := wire.Request{Kind: wire.Newer, Volume: 1, Version: ids.MakeVersion(2, 0), Count: 1024}, 0
	for more := true; more; {
		before := e.s.idx.misses
		r := mustOK(t, ask(e.s, q))
		if n := e.s.idx.misses - before; n > 2*chunkPages {
			t.Errorf("one reply has fetched %d pages", n)
		}
		if entries, more = entries+len(r.Entries), r.Flags&wire.FlagMore != 0; more {
			last := r.Entries[len(r.Entries)-1]
			q.Chunk, q.Block = last.Chunk, last.Block+1
		}
	}
	if entries != chunks*chunkPages {
		t.Errorf("%d entries", entries)
	}
}

// After a kill, the next writer lists the most recent writes while its guest waits.
func TestNewerListsDeferredWritesWithoutTheirPages(t *testing.T) {
	e := newEvicted(t)
	since := e.s.vols[1].high
	e.write(1, 8, 4, 500)
	e.write(1, 11, 1, encrypted|600)
	e.write(3, 2, 1, 700)
	newer := func(than ids.Version) func() *wire.Reply {
		return e.send(wire.Request{Kind: wire.Newer, Volume: 1, Version: than})
	}
	deferred := newer(since)()
	if deferred == nil || len(e.pending) > 0 || len(deferred.Entries) != 5 || deferred.Flags&wire.FlagMore != 0 {
		t.Fatalf("%d fetches, and the reply is %v", len(e.pending), deferred)
	}
	older := newer(since - 1) // includes the last write to the saved page of chunk 3
	if e.deliver(); len(older().Entries) != 5+9 {
		t.Errorf("%d entries above an older version", len(older().Entries))
	}
	e.step(quietTicks)
	e.settle()
	if fetched := newer(since)(); e.s.idx.unsettled > 0 || !slices.Equal(fetched.Entries, deferred.Entries) {
		t.Errorf("the deferred changes list %v, and their pages %v", deferred.Entries, fetched.Entries)
	}
}

// A scan of many layers holds only some of their pages at a time.
func TestScanOfManyLayersIsBounded(t *testing.T) {
	e := &evictedStore{paged: &paged{t: t, d: formatSegments(t, 400), every: 1 << 60, index: 8 * pageBytes}, box: newInbox()}
	e.open(testBoot)
	const layers = 2*scanPages/chunkPages + 1
	for l := range ids.LayerID(layers) {
		e.trimPages(9, l)
	}
	for _, q := range []wire.Request{{Kind: wire.Digest, Limit: ids.MaxVersion}, {Kind: wire.List}} {
		q.Volume, q.Chunk, q.Count = 1, 9, chunkPages*pageBlocks
		want := mustOK(t, ask(open(t, e.d.Crash(1, 100), testBoot), q))
		e.evictAll()
		e.delay()
		reply := e.send(q)
		for ; len(e.pending) > 0; e.pending = e.pending[1:] {
			if e.s.idx.pinned > scanPages || len(e.pending) > bulkFetches {
				t.Fatalf("a %s holds %d pins, and has %d fetches in flight", q.Kind, e.s.idx.pinned, len(e.pending))
			}
			e.pending[0]()
		}
		if got := mustOK(t, reply()); !slices.Equal(got.Digests, want.Digests) || !slices.Equal(got.Entries, want.Entries) || q.Kind == wire.List && len(got.Entries) != layers*chunkPages {
			t.Errorf("a %s in parts has another result, with %d entries", q.Kind, len(got.Entries))
		}
		e.settle()
	}
}

func TestMissIsOneRead(t *testing.T) {
	e := newEvicted(t)
	e.settle()
	e.write(5, 0, 3*pageBlocks, 1)
	e.evictAll()
	e.delay()
	read := e.send(readOf(5, 100, 2*pageBlocks, 0))
	if len(e.pending) != 1 {
		t.Errorf("three adjacent pages take %d reads", len(e.pending))
	}
	e.deliver()
	mustOK(t, read())
}

// A read looks for tags only in a volume that is known to have some.
func TestDeferredTagIsFoundThroughLongChain(t *testing.T) {
	e := newEvicted(t)
	e.write(1, 0, 1, encrypted|600)
	e.settle()
	q := readOf(1, 0, 1, 0)
	q.Layer, q.Chain = 9, []ids.LayerID{8, 7, 6, 5, 4, 3, 2, 1, 0}
	if r := mustOK(t, ask(e.s, q)); r.Entries[0].Tag != tagFor(encrypted|600) {
		t.Error("the block has lost its tag")
	}
}

func TestUnreadablePageIsFetchedLater(t *testing.T) {
	e := newEvicted(t)
	d := e.delay()
	d.fails = true
	read := e.send(readOf(1, 0, 1, 0))
	if e.step(5); read() != nil || e.s.Resting() {
		t.Fatalf("the read got %v", read())
	}
	d.fails = false
	e.step(10)
	e.deliver()
	mustOK(t, read())
}

// The store stops, and the next Open rebuilds the index.
func TestDamagedPageIsRebuilt(t *testing.T) {
	for name, harm := range map[string]func(e *evictedStore){
		"unreadable": func(e *evictedStore) { e.delay().fails = true },
		"flipped":    func(e *evictedStore) { e.settle(); e.d.Flip(e.s.chunkOf(1, 1, 0).regions[0].blob.off+20, 1) },
	} {
		e := newEvicted(t)
		harm(e)
		read, stat := e.send(readOf(1, 0, 1, 0)), e.send(wire.Request{Kind: wire.Stat, Volume: 1})
		if e.step(30); !e.s.IndexDamaged() || read().Status != status.Shutdown || stat().Status != status.Shutdown {
			t.Fatalf("%s: the read got %v, and the request behind it %v", name, read(), stat())
		}
		e.d = e.d.Crash(1, 0)
		if e.open("boot-2"); len(e.s.roots) > 0 || e.s.Incarnation() != 1 {
			t.Errorf("%s: the checkpoints are %v, and the incarnation is %d", name, e.s.roots, e.s.Incarnation())
		}
		e.holds(1, 0, 10, 100)
		e.wantCounters()
	}
}

func TestCloseEndsFetchesThatHaveFailed(t *testing.T) {
	e := newEvicted(t)
	e.delay().fails = true
	read := e.send(readOf(1, 0, 1, 0))
	if err := e.s.Close(); err != nil || read().Status != status.Shutdown {
		t.Errorf("Close returned %v, and the read got %v", err, read().Err())
	}
}

func TestCloseWaitsForFetches(t *testing.T) {
	e := newEvicted(t)
	read := e.send(readOf(1, 0, 1, 0))
	closed := make(chan error)
	go func() { closed <- e.s.Close() }()
	for ask(e.s, wire.Request{Kind: wire.Ping}).Status == status.OK { // until Close has begun
	}
	select {
	case err := <-closed:
		t.Fatalf("Close has returned %v", err)
	default:
	}
	e.deliver()
	if err := <-closed; err != nil || read().Status != status.Shutdown {
		t.Errorf("Close returned %v, and the read got %v", err, read().Err())
	}
}
