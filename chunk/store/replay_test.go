package store

import (
	"math"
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

// freeDead frees the segments without live data, which must include segment n.
func freeDead(t *testing.T, s *Store, n uint32) {
	t.Helper()
	s.mu.Lock()
	err := s.releaseDead()
	s.mu.Unlock()
	if mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 2})); err != nil || s.segs[n].state == segClosed {
		t.Fatalf("segment %d was not freed: %v", n, err)
	}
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
		freeDead(t, s, withDrop)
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

// The head lists the volume and the checkpoint covers its drop, so the replay leaves the volume in the table.
func TestChunkOfDroppedVolumeCannotReturn(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(1, 0, 1, 1)
	p.kill()
	mustOK(t, ask(p.s, dropOf(0)))
	mustOK(t, ask(p.s, wire.Request{Kind: wire.Seal, Volume: 2, Epoch: 1}))
	p.checkpoint()
	p.kill()
	if r := ask(p.s, announcement(1)); r.Status != status.NotFound {
		t.Errorf("the announcement is answered %v", r.Status)
	}
}

// The replay meets the first drop, which the checkpoint covers. Only the head knows the second.
func TestDropBeforeACheckpointDoesNotHideALaterOne(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(2, 0, 1, 1)
	mustOK(t, ask(p.s, dropOf(1)))
	mustOK(t, ask(p.s, announcement(1)))
	p.checkpoint()
	p.write(1, 0, 4, 1)
	p.kill()
	mustOK(t, ask(p.s, dropOf(1)))
	withDrop := p.s.open.n
	p.kill()
	freeDead(t, p.s, withDrop)
	if p.kill(); p.s.Usage().LiveBytes != blockBytes {
		t.Errorf("%d bytes are live", p.s.Usage().LiveBytes)
	}
	if r := ask(p.s, readOf(1, 0, 1, 0)); r.Status != status.NotFound {
		t.Errorf("a read of the chunk is answered %v", r.Status)
	}
}

func TestDropBeforeACheckpointSparesTheChunkThatReturned(t *testing.T) {
	p := newPaged(t, 1<<60, 0)
	p.write(2, 0, 1, 1)
	mustOK(t, ask(p.s, dropOf(1)))
	mustOK(t, ask(p.s, announcement(1)))
	p.write(1, 0, 4, 7)
	p.checkpoint()
	p.kill()
	p.holds(1, 0, 4, 7)
}

// The segment with the drop record is freed, and an older one with the volume's layers stays.
func TestLoggedLayersDoNotReviveDroppedVolume(t *testing.T) {
	for _, layers := range []int{2, wire.FewLayers + 1} {
		d := formatMem(t)
		s := open(t, d, testBoot)
		other := put(1, 0, 1, 5, 1)
		other.Volume, other.Sums[0] = 2, wire.BlockSum(2, 1, 0, 0, 5, other.Data)
		mustOK(t, ask(s, other))
		mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
		list, _ := straightList(layers)
		mustOK(t, ask(s, list))
		s = open(t, d, testBoot)
		mustOK(t, ask(s, dropOf(0)))
		freeDead(t, open(t, d, testBoot), s.open.n)
		if open(t, d, testBoot).vols[1] != nil {
			t.Errorf("the volume with %d layers is back", layers)
		}
	}
}

// twoSegments returns a store whose log goes on in a second segment, and the last batch of the first.
func twoSegments(t *testing.T) (*Store, batchHead) {
	s := open(t, formatMem(t), testBoot)
	for b := range ids.Block(4) {
		mustOK(t, ask(s, put(1, b, 1, 5, 1)))
	}
	last, _ := parseBatch(readBlocks(t, s.disk, s.find(1, 3)-1, 1))
	var out outbox
	s.mu.Lock()
	err := s.newSegment()
	s.proceed(&out)
	if s.unlock(&out); err != nil {
		t.Fatal(err)
	}
	return s, last
}

// surveying returns a recovery that has chosen its head below cut.
func surveying(t *testing.T, s *Store, cut uint64) *recovery {
	c := &recovery{w: newWindow(s.disk), cut: cut}
	t.Cleanup(c.w.release)
	c.uses = s.findUses(&c.w)
	if err := s.chooseHead(c); err != nil {
		t.Fatal(err)
	}
	return c
}

// The log must be complete up to its highest mark, although an older segment is scanned later.
func TestBoundIsTheHighestMark(t *testing.T) {
	for field, sameBoot := range map[int]bool{writtenField: true, durableField: false} {
		s, last := twoSegments(t)
		for at, mark := range map[uint64]uint64{last.at: last.lsn - 2, s.base(s.open): last.lsn - 1} {
			b := readBlocks(t, s.disk, at, 1)
			le.PutUint64(b[durableField:], 0)
			le.PutUint64(b[writtenField:], mark)
			le.PutUint64(b[field:], mark)
			writeAt(t, s.disk, withField(b, field, 0), offset(at))
		}
		c := surveying(t, s, math.MaxUint64)
		// The second round of a survey may choose a head of an earlier boot.
		for _, c.sameBoot = range []bool{sameBoot, false} {
			if _, err := s.measure(c); err != nil || c.bound != last.lsn-1 {
				t.Errorf("same boot: %v, then %v: bound %d, want %d: %v", sameBoot, c.sameBoot, c.bound, last.lsn-1, err)
			}
		}
	}
}

func TestNothingBeyondTheCutDescribesTheLog(t *testing.T) {
	s, last := twoSegments(t)
	c := surveying(t, s, last.lsn)
	if newest := c.chain[len(c.chain)-1]; c.head.gen != last.gen || newest.gen != last.gen || s.locate(newest.seg, c.tail) != last.at {
		t.Errorf("the head starts at %d, the last segment at %d, and that has %d blocks", c.head.gen, newest.gen, c.tail)
	}
}

// The checkpoint still has the dropped chunks. Their space was free before the crash, and guests write at once.
func TestDroppedDataDoesNotFillAStoreAgainAfterACrash(t *testing.T) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	fillUp(t, s, 1)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, d, testBoot)
	mustOK(t, ask(s, dropOf(0)))
	if u := open(t, d.Crash(1, 0), "boot-2").Usage(); u.LiveBytes != 0 || u.RoomBytes == 0 {
		t.Errorf("%d of %d bytes are live, and there is room for %d", u.LiveBytes, u.CapacityBytes, u.RoomBytes)
	}
}
