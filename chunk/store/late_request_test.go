package store

import (
	"bytes"
	"hash/crc32"
	"math"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// installOf returns an Install of the blocks of some writes to chunk 1.
func installOf(writes ...wire.Request) wire.Request {
	q := wire.Request{Kind: wire.Install, Volume: 1, Chunk: 1, Limit: ids.MaxVersion}
	for _, w := range writes {
		q.Entries = append(q.Entries, wire.Entry{Chunk: 1, Layer: w.Layer, Block: w.Block, Version: w.Version, Kind: wire.EntryData, Sum: w.Sums[0]})
		q.Data = append(q.Data, w.Data...)
	}
	return q
}

func TestInstallKeepsTheVersionOfEachBlock(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, installOf(put(1, 0, 1, 5, 1), put(1, 1, 1, 6, 2))))
	verify(t, s, model{{1, 0}: {wire.EntryData, 5, 1}, {1, 1}: {wire.EntryData, 6, 2}}, 0, "installed")
}

func TestLateListDoesNotReviveDroppedLayer(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
	mustOK(t, ask(s, layersOf(2, [2]ids.LayerID{0}, [2]ids.LayerID{2})))
	mustOK(t, ask(s, layersOf(0, [2]ids.LayerID{0})))
	if r := ask(s, chainRead(1, 0)); r.Status != status.NotFound {
		t.Errorf("a read through the dropped layer is answered %v", r.Status)
	}
}

func TestLateSettleDoesNotLowerDurableVersion(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for _, durable := range []ids.Version{9, 5} {
		mustOK(t, ask(s, wire.Request{Kind: wire.Settle, Volume: 1, Epoch: 1, Durable: durable}))
	}
	if r := mustOK(t, ask(s, seal(1))); r.Durable != 9 {
		t.Errorf("durable up to %v", r.Durable)
	}
}

func TestWriteCannotAnnounceDroppedChunk(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
	mustOK(t, ask(s, dropOf(1)))
	late := put(1, 0, 1, ids.MakeVersion(1, 6), 2)
	late.Flags = wire.FlagBackfill
	if r := ask(s, late); r.Status != status.NotFound {
		t.Errorf("the write is answered %v", r.Status)
	}
}

func TestChunkReturnsOnlyOnceItsOldReplicaIsRemoved(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for l := range ids.LayerID(600) { // more pages than a Drop removes itself
		mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Layer: l, Count: 1, Version: 5}))
	}
	mustOK(t, ask(s, dropOf(1)))
	if r := ask(s, announcement(1)); r.Status != status.NotFound {
		t.Errorf("the announcement is answered %v", r.Status)
	}
	steps(s, 5)
	mustOK(t, ask(s, announcement(1)))
}

func TestDroppedChunkIsNotHeld(t *testing.T) {
	for _, dropped := range []ids.ChunkID{0, 1} {
		s := open(t, formatMem(t), testBoot)
		mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
		c := s.chunkOf(1, 1, 0)
		if mustOK(t, ask(s, dropOf(dropped))); c.isHeld() {
			t.Errorf("after the drop of chunk %d, defragmentation would go on", dropped)
		}
	}
}

// withSum changes the last four bytes of a write of one block, so that it has a given checksum.
func withSum(q wire.Request, sum uint32) wire.Request {
	diff := q.Sums[0] ^ sum
	for range 8 * (4 + 32) { // run the CRC backwards over those bytes and the block's identity
		diff = diff<<1 ^ diff>>31*(crc32.Castagnoli<<1&math.MaxUint32|1)
	}
	end := q.Data[blockBytes-4:]
	le.PutUint32(end, le.Uint32(end)^diff)
	q.Sums[0] = sum
	return q
}

func TestMergeCopiesBlockThatReplacedTheOneItWasReading(t *testing.T) {
	old := put(1, 0, 1, 5, 1)
	for name, replacement := range map[string]wire.Request{
		"other data":        put(1, 0, 1, 5, 2),
		"newer":             put(1, 0, 1, 6, 2),
		"the same checksum": withSum(put(1, 0, 1, 6, 2), old.Sums[0]),
	} {
		d := &lateReads{Mem: formatMem(t)}
		s := open(t, struct{ disk.Disk }{d}, testBoot)
		mustOK(t, ask(s, old))
		mustOK(t, ask(s, layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1})))
		d.late = true
		in := newInbox()
		s.Submit([]*wire.Request{{Kind: wire.Merge, ID: 1, Volume: 1, Chunk: 1}}, in)
		if len(d.held) == 0 {
			t.Fatal("the merge reads nothing")
		}
		mustOK(t, ask(s, installOf(replacement)))
		d.late = false
		d.release()
		steps(s, 5)
		mustOK(t, in.got[1])
		r := mustOK(t, ask(s, chainRead(1)))
		if r.Entries[0].Version != replacement.Version || !bytes.Equal(r.Data[:blockBytes], replacement.Data) {
			t.Errorf("%s: the old block was merged", name)
		}
	}
}

func TestRewriteEndsWhenItsSegmentIsReused(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	g := &segment{gen: 9, state: segClosed}
	s.scrub.rewrite = &rewrite{seg: g, gen: 5, gap: gap{gen: 5, from: 6, to: 7}}
	s.mu.Lock()
	defer s.mu.Unlock()
	open := s.open
	if err := s.scrub.rewrite.step(s); err != nil || s.scrub.rewrite != nil || s.open != open {
		t.Errorf("the rewrite has gone on to record its gap in a new head: %v", err)
	}
}

// The region's last page and its last change have lower versions than its first page.
func TestLateChangeDoesNotHideNewerBlocks(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	mustOK(t, ask(p.s, put(1, 0, 1, 9, 1)))
	mustOK(t, ask(p.s, put(1, 2*pageBlocks, 1, 5, 1)))
	p.evictAll()
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Block: pageBlocks, Count: pageBlocks, Version: 5}))
	if r := mustOK(t, ask(p.s, wire.Request{Kind: wire.Newer, Volume: 1, Version: 7})); len(r.Entries) != 1 {
		t.Errorf("listed: %+v", r.Entries)
	}
}
