package store

import (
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

func TestMergeCopiesBlockThatReplacedTheOneItWasReading(t *testing.T) {
	for _, version := range []ids.Version{5, 6} {
		d := &lateReads{Mem: formatMem(t)}
		s := open(t, struct{ disk.Disk }{d}, testBoot)
		mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
		mustOK(t, ask(s, layersOf(1, [2]ids.LayerID{0, 1}, [2]ids.LayerID{1})))
		d.late = true
		in := newInbox()
		s.Submit([]*wire.Request{{Kind: wire.Merge, ID: 1, Volume: 1, Chunk: 1}}, in)
		if len(d.held) == 0 {
			t.Fatal("the merge reads nothing")
		}
		mustOK(t, ask(s, installOf(put(1, 0, 1, version, 2))))
		d.late = false
		d.release()
		steps(s, 5)
		mustOK(t, in.got[1])
		r := mustOK(t, ask(s, chainRead(1)))
		if why := compare(state{wire.EntryData, version, 2}, r.Entries[0], r.Data[:blockBytes]); why != "" {
			t.Errorf("replaced at version %v: %s", version, why)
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
