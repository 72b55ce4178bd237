package store

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A batch with a valid checksum may be left over from an earlier use of its segment, or be a guest's data.

// Offsets of the fields of a batch's first block.
const (
	magicField   = 0
	genField     = 16
	lsnField     = 24
	durableField = 32
	writtenField = 40
	atField      = 48
)

// withField returns a copy of a batch with a valid checksum, in which by is added to a 32-bit field.
func withField(batch []byte, field int, by int32) []byte {
	b := bytes.Clone(batch)
	le.PutUint32(b[field:], le.Uint32(b[field:])+uint32(by))
	le.PutUint32(b[60:], batchSum(b))
	return b
}

func readBlocks(t *testing.T, d disk.Disk, at uint64, n int) []byte {
	t.Helper()
	b := make([]byte, n*blockBytes)
	if err := disk.ReadAt(d, b, offset(at)); err != nil {
		t.Fatal(err)
	}
	return b
}

// oneBatch returns a store and the batch of its only write, with its data.
func oneBatch(t *testing.T) (*Store, batchHead, []byte) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, put(1, 0, 1, 5, 1)))
	b := readBlocks(t, d, s.find(1, 0)-1, 2)
	h, ok := parseBatch(b)
	if !ok {
		t.Fatal("no batch precedes the block")
	}
	return s, h, b
}

func TestImpossibleBatchIsRejected(t *testing.T) {
	_, _, b := oneBatch(t)
	for name, field := range map[string]int{"another magic number": magicField, "older than its segment": genField, "durable beyond itself": durableField} {
		if _, ok := parseBatch(withField(b, field, 100)); ok {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestCompactionIgnoresForeignBatch(t *testing.T) {
	s, h, own := oneBatch(t)
	for name, b := range map[string][]byte{"own": own, "earlier": withField(own, genField, -1), "misplaced": withField(own, atField, 1)} {
		c := &compaction{s: s, victim: s.open, at: uint32(h.at - s.base(s.open))}
		c.verify(b)
		copied := false
		_, err := c.eachRecord(b, func(*logged) error { copied = true; return nil })
		if want := name == "own"; err != nil || c.intact[1] != want || copied != want {
			t.Errorf("%s batch: verified: %v, copied: %v, %v", name, c.intact[1], copied, err)
		}
	}
}

func TestScanIgnoresBatchOfEarlierUse(t *testing.T) {
	s, h, own := oneBatch(t)
	for name, b := range map[string][]byte{"own": own, "earlier": withField(own, genField, -1)} {
		writeAt(t, s.disk, b, offset(h.at))
		w, found := newWindow(s.disk), false
		err := s.scanDisk(&w, use{seg: s.open, gen: h.gen, opening: h.opening}, func(o *batchHead, _ uint32, _ []byte) error {
			found = found || o.at == h.at
			return nil
		})
		if w.release(); err != nil || found != (name == "own") {
			t.Errorf("%s batch: found: %v, %v", name, found, err)
		}
	}
}

func TestScanAheadStopsAtForeignBatch(t *testing.T) {
	s, h, _ := oneBatch(t)
	own := readBlocks(t, s.disk, s.base(s.open), 1)
	for name, b := range map[string][]byte{"own": own, "earlier": withField(own, genField, -1), "out of sequence": withField(own, lsnField, 1)} {
		c := &chase{buf: b, read: 1}
		c.seg, c.gen, c.opening = s.open, h.gen, h.opening
		if _, intact := s.follow(c); intact != (name == "own") {
			t.Errorf("%s batch: followed: %v", name, intact)
		}
	}
}

func TestHeadThatIsNotWholeIsRejected(t *testing.T) {
	s, _, _ := oneBatch(t)
	mustOK(t, ask(s, seal(1)))
	s = open(t, s.disk, testBoot)
	own := readBlocks(t, s.disk, s.base(s.open), 1)
	h, _ := parseBatch(own)
	otherTable := bytes.Clone(own)
	if err := eachRecord(otherTable, &h, func(r *record, _ uint32) error {
		if r.kind == kindVolumes {
			r.payload[0]++
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	for name, b := range map[string][]byte{"own": own, "later part": withField(own, lsnField, 1), "other table": withField(otherTable, lsnField, 0)} {
		writeAt(t, s.disk, b, offset(h.at))
		w := newWindow(s.disk)
		got := s.readHead(&w, use{seg: s.open, gen: h.gen, opening: h.opening, headed: true})
		if w.release(); (got != nil) != (name == "own") {
			t.Errorf("%s: accepted: %v", name, got != nil)
		}
	}
}

// The superblock is from before the store grew. The blocks in the later segments must not read as holes.
func TestLogBeyondTheSuperblockIsCorrupt(t *testing.T) {
	s, _, _ := oneBatch(t)
	s = open(t, s.disk, testBoot)
	b := readBlocks(t, s.disk, s.base(s.open), 1)
	h, _ := parseBatch(b)
	var sum uint32
	var first *record
	if err := eachRecord(b, &h, func(r *record, _ uint32) error {
		if r.kind == kindSegments {
			le.PutUint32(r.payload, uint32(len(s.segs)))
		}
		switch r.kind {
		case kindHead:
			head := *r
			first = &head
		case kindSegments, kindVolumes:
			sum = tableSum(sum, r.kind, r.payload)
		}
		return nil
	}); err != nil {
		t.Fatal(err)
	}
	first.block = sum
	first.encode(b[batchFixed:])
	writeAt(t, s.disk, withField(b, lsnField, 0), offset(h.at))
	if _, err := Open(Config{Disk: s.disk, BootID: testBoot}); status.Of(err) != status.Corrupt {
		t.Errorf("open: %v", err)
	}
}

func TestIndexCannotClaimSegmentOfTheLog(t *testing.T) {
	s, h, _ := oneBatch(t)
	if s.adoptBlob(blob{off: offset(h.at), size: blockBytes}) {
		t.Error("the index has taken the open segment")
	}
}

// The segment's head is damaged, and a leftover follows the batch of its current use.
func TestSearchFindsNewestUseOfASegment(t *testing.T) {
	s, h, own := oneBatch(t)
	writeAt(t, s.disk, make([]byte, blockBytes), offset(s.base(s.open)))
	writeAt(t, s.disk, withField(withField(own, genField, -1), atField, 2), offset(h.at+2))
	w := newWindow(s.disk)
	defer w.release()
	if got := s.search(&w, s.open, s.super.segBlocks); len(got) != 1 || got[0].gen != h.gen {
		t.Errorf("found %+v, want the use that starts at %d", got, h.gen)
	}
}

// A power loss has left a batch beyond the end of the log, which the next opening could not read. It now reads
// again, and claims that everything before it was written.
func TestLeftoverOfEarlierOpeningIsNoPartOfTheLog(t *testing.T) {
	const ahead = 100
	s, h, b := oneBatch(t)
	s = open(t, s.disk, "boot-2")
	mustOK(t, ask(s, put(1, 0, 1, 6, 2)))
	g, opening := s.segs[20], s.opening
	at := s.locate(g, 1)
	for field, by := range map[int]int32{lsnField: ahead, writtenField: ahead, atField: int32(at - h.at)} {
		b = withField(b, field, by)
	}
	writeAt(t, s.disk, withField(b, genField, ahead), offset(at))
	s = open(t, s.disk, "boot-2")
	verify(t, s, model{{1, 0}: {wire.EntryData, 6, 2}}, 0, "with the leftover")
	if note := s.Usage().Note; note != "" {
		t.Error(note)
	}
	if s.opening <= opening || s.open.gen <= h.lsn+ahead {
		t.Errorf("opening %d begins at batch %d: one of these numbers is not new", s.opening, s.open.gen)
	}
	if s.segs[g.n].gen == h.gen+ahead {
		t.Error("the log has taken the leftover's segment")
	}
}
