package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// These tests open a disk again without closing its store, which is what a kill leaves.

func dropOf(c ids.ChunkID) wire.Request { return wire.Request{Kind: wire.Drop, Volume: 1, Chunk: c} }

// announcement returns the request with which a writer brings a dropped chunk back.
func announcement(c ids.ChunkID) wire.Request {
	return wire.Request{Kind: wire.List, Flags: wire.FlagBackfill, Volume: 1, Chunk: c, Count: 1}
}

// The segment with the last drop record is freed, and an older one with the chunk's data stays.
func TestDropOutlivesItsRecord(t *testing.T) {
	for name, before := range map[string]func(*Store){
		"first drop": func(*Store) {},
		"second drop": func(s *Store) {
			mustOK(t, ask(s, dropOf(1)))
			mustOK(t, ask(s, announcement(1)))
			mustOK(t, ask(s, put(1, 0, 4, 6, 1)))
		},
	} {
		d := formatMem(t)
		s := open(t, d, testBoot)
		mustOK(t, ask(s, put(2, 0, 1, 5, 1)))
		want := s.Usage().LiveBytes
		mustOK(t, ask(s, put(1, 0, 4, 5, 1)))
		before(s)
		s = open(t, d, testBoot)
		mustOK(t, ask(s, dropOf(1)))
		withDrop := s.open.n
		s = open(t, d, testBoot)
		s.mu.Lock()
		err := s.releaseDead()
		s.mu.Unlock()
		if mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1})); err != nil || s.segs[withDrop].state == segClosed {
			t.Fatalf("%s: its segment was not freed: %v", name, err)
		}
		if got := open(t, d, testBoot).Usage().LiveBytes; got != want {
			t.Errorf("%s: %d bytes are live, want %d", name, got, want)
		}
	}
}

// The newest head lists the layers, so the logged list changes nothing when the replay reaches it.
func TestReplaySkipsRecordsOfDroppedLayer(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, layerPut(1, 1, 0, 4, 5, 1)))
	mustOK(t, ask(s, layersOf(2, [2]ids.LayerID{0}, [2]ids.LayerID{2})))
	open(t, d, testBoot)
	if got := open(t, d, testBoot).Usage().LiveBytes; got != 0 {
		t.Errorf("%d bytes are live", got)
	}
}

// A durable version is logged with a later batch, which may follow the volume's drop.
func TestPendingDurableVersionDoesNotReviveDroppedVolume(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	write, drop := put(1, 0, 1, 5, 1), dropOf(0)
	s.Submit([]*wire.Request{&write, {Kind: wire.Flush, Flags: wire.FlagNoSync, Volume: 1, Durable: 5}, &drop}, newInbox())
	mustOK(t, ask(s, wire.Request{Kind: wire.Seal, Volume: 2, Epoch: 1}))
	if open(t, d, testBoot).vols[1] != nil {
		t.Error("the volume is back")
	}
}

func TestReplayLowersNeitherEpochNorDurableVersion(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	for _, v := range []*vol{{id: 1, epoch: 3, durable: 9}, {id: 1, epoch: 2, durable: 8}} {
		r := v.record()
		s.applyVolume(&r)
	}
	if r := ask(s, seal(2)); r.Status != status.Fenced {
		t.Errorf("the older epoch is answered %v", r.Status)
	}
	if r := mustOK(t, ask(s, seal(3))); r.Durable != 9 {
		t.Errorf("durable up to %v", r.Durable)
	}
}

// Of four unflushed batches the disk has lost the second. The later ones must not appear without it.
func TestLogEndsAtFirstMissingBatch(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	for b := range ids.Block(4) {
		mustOK(t, ask(s, put(1, b, 1, 5, 1)))
	}
	writeAt(t, d, make([]byte, blockBytes), offset(s.find(1, 1)-1))
	s = open(t, d, "boot-2")
	verify(t, s, model{{1, 0}: {wire.EntryData, 5, 1}}, 0, "after the power loss")
	if note := s.Usage().Note; note != "" {
		t.Error(note)
	}
}

func TestKnownGapExcusesOnlyItsOwnSegment(t *testing.T) {
	for gen, damaged := range map[uint64]bool{3: false, 4: true} {
		s, c := &Store{gaps: []gap{{gen: 3, from: 5, to: 9}}}, &recovery{}
		if s.missing(c, 6, 7, use{seg: &segment{}, gen: gen}); (c.damage != "") != damaged {
			t.Errorf("in the segment that starts at %d: damage %q", gen, c.damage)
		}
	}
}
