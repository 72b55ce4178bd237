package store

import (
	"testing"
	"unsafe"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

const sealedVal = encrypted + 500

// taggedBatch returns a batch with one record of two encrypted blocks.
func taggedBatch() []byte {
	b := make([]byte, blockBytes)
	h := batchHead{opening: 1, gen: 1, lsn: 1, blocks: 2, records: 1}
	h.begin(b)
	r := record{kind: kindData, flags: flagTags, volume: 1, chunk: 1, version: 5, count: 2}
	payload := r.encode(b[batchFixed:])
	for i := range 2 * (sumBytes + tagBytes) {
		payload[i] = byte(i + 1)
	}
	h.used = uint16(recordFixed + r.payloadSize())
	h.end(b)
	finishBatch(b, 0, 0)
	return b
}

// flipTag flips a bit of a block's tag in the log. If fixSum is set it also updates the batch's
// checksum, as if the tag had arrived that way.
func flipTag(t *testing.T, d disk.Disk, s *Store, b ids.Block, fixSum bool) {
	t.Helper()
	loc, block := s.find(1, b), make([]byte, blockBytes)
	at, h, ok := loc, batchHead{}, false
	for !ok {
		at--
		if err := disk.ReadAt(d, block, offset(at)); err != nil {
			t.Fatal(err)
		}
		h, ok = parseBatch(block)
	}
	found := false
	if err := eachRecord(block, &h, func(r *record, data uint32) error {
		if first := at + uint64(1+data); r.tagged() && first <= loc && loc < first+uint64(r.count) {
			r.payload[sumBytes*r.count+tagBytes*uint32(loc-first)+5] ^= 4
			found = true
		}
		return nil
	}); err != nil || !found {
		t.Fatalf("block %d has no tag in the log: %v", b, err)
	}
	if fixSum {
		le.PutUint32(block[60:], batchSum(block))
	}
	if err := disk.WriteAt(d, block, offset(at)); err != nil {
		t.Fatal(err)
	}
}

// encryptedStore returns a store with six durable encrypted blocks.
func encryptedStore(t *testing.T) (*disk.Mem, *Store, model) {
	d := formatMem(t)
	s := open(t, d, testBoot)
	mustOK(t, ask(s, put(1, 0, 6, 5, sealedVal)))
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	m := model{}
	for b := range ids.Block(6) {
		m[blockID{1, b}] = state{wire.EntryData, 5, sealedVal + uint64(b)}
	}
	return d, s, m
}

func reopened(t *testing.T, d disk.Disk, s *Store) *Store {
	t.Helper()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, d, testBoot)
	if n := s.Usage().Note; n != "" {
		t.Fatal(n)
	}
	return s
}

// A tag that does not match the checksum is treated like corrupt data: a scrub finds it, no read
// returns it, and a good replica repairs it.
func TestDamagedTag(t *testing.T) {
	d, s, m := encryptedStore(t)
	flipTag(t, d, s, 2, true)
	s = reopened(t, d, s) // the index takes the tag from the log
	for range 2 {
		if st := scrub(t, s, 0); st.BadBlocks != 1 || st.BadHeads != 0 {
			t.Fatalf("%+v", st)
		}
		if r := mustOK(t, ask(s, wire.Request{Kind: wire.Damaged, Volume: 1})); len(r.Entries) != 1 || r.Entries[0].Block != 2 || r.Entries[0].Tag == (wire.Tag{}) {
			t.Fatalf("%+v", r.Entries)
		}
		s = reopened(t, d, s)
		if r := ask(s, readOf(1, 0, 6, 0)); r.Status != status.Corrupt || r.Block != 2 {
			t.Fatalf("a bad tag is read: %v of block %d", r.Err(), r.Block)
		}
	}
	good := put(1, 2, 1, 5, sealedVal+2)
	repair := wire.Request{Kind: wire.Install, Flags: wire.FlagRepair, Volume: 1, Chunk: 1, Limit: 6, Data: good.Data,
		Entries: []wire.Entry{{Chunk: 1, Block: 2, Version: 5, Sum: good.Sums[0], Kind: wire.EntryData, Tag: good.Tags[0]}}}
	bad := repair
	bad.Entries = []wire.Entry{repair.Entries[0]}
	bad.Entries[0].Tag[3]++
	if r := ask(s, bad); r.Status != status.Corrupt {
		t.Fatalf("installed with another's tag: %v", r.Err())
	}
	mustOK(t, ask(s, repair))
	verify(t, s, m, 0, "repaired")
	verify(t, reopened(t, d, s), m, 0, "repaired and opened again")
}

// A reader that does not request tags cannot decrypt, so it gets an error instead of ciphertext.
func TestNoCiphertextWithoutTags(t *testing.T) {
	_, s, _ := encryptedStore(t)
	mustOK(t, ask(s, put(1, 6, 1, 6, 1)))
	q := readOf(1, 0, 7, 0)
	q.Flags = 0
	if r := ask(s, q); r.Status != status.Permission || len(r.Data) > 0 {
		t.Errorf("%v, with %d bytes", r.Err(), len(r.Data))
	}
	q.Block, q.Count = 6, 1
	mustOK(t, ask(s, q))
}

// Damaged records are rewritten with the tags from the index.
func TestTagsOfDamagedRecords(t *testing.T) {
	d, s, m := encryptedStore(t)
	flipTag(t, d, s, 2, false)
	if st := scrub(t, s, 0); st.BadHeads != 1 || st.BadBlocks != 0 || st.NotRewritten != 0 {
		t.Fatalf("%+v", st)
	}
	verify(t, reopened(t, d, s), m, 0, "rewritten")
}

// A read detects a bit that has flipped in memory.
func TestTagFlipsInMemory(t *testing.T) {
	_, s, _ := encryptedStore(t)
	p, err := s.idx.pageAt(s.vols[1].chunk(1, 0, false), 0)
	if err != nil {
		t.Fatal(err)
	}
	p.tags[4][15] ^= 1
	if r := ask(s, readOf(1, 0, 6, 0)); r.Status != status.Corrupt || r.Block != 4 {
		t.Errorf("%v of block %d", r.Err(), r.Block)
	}
}

// A request is rejected unless it has one tag per block and its checksums cover the tags.
func TestWrongTagsAreRefused(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	q := put(1, 0, 3, 5, sealedVal)
	few := q
	few.Tags = q.Tags[:2]
	if r := ask(s, few); r.Status != status.Invalid {
		t.Errorf("two tags for three blocks: %v", r.Err())
	}
	other := q
	other.Tags = []wire.Tag{q.Tags[0], q.Tags[2], q.Tags[1]}
	if r := ask(s, other); r.Status != status.Corrupt {
		t.Errorf("tags of other blocks: %v", r.Err())
	}
	none := q
	none.Tags = nil
	if r := ask(s, none); r.Status != status.Corrupt {
		t.Errorf("without the tags: %v", r.Err())
	}
}

// Tags count towards the index's memory, which is released when the blocks are no longer encrypted.
func TestMemoryOfTags(t *testing.T) {
	s, err := Open(Config{Disk: formatMem(t), BootID: testBoot, IndexBytes: 64 * pageBytes})
	if err != nil {
		t.Fatal(err)
	}
	mustOK(t, ask(s, put(1, 0, 100, 5, 1)))
	plain := s.Usage().IndexBytes
	mustOK(t, ask(s, put(1, 0, 1, 6, sealedVal)))
	if got := s.Usage().IndexBytes; got <= plain || got > plain+tagsBytes {
		t.Errorf("the index takes %d bytes, and %d with a tag", plain, got)
	}
	mustOK(t, ask(s, wire.Request{Kind: wire.Zero, Volume: 1, Chunk: 1, Count: pageBlocks, Version: 7}))
	if got := s.Usage().IndexBytes; got != 0 {
		t.Errorf("a trimmed page takes %d bytes", got)
	}
}

// Unencrypted volumes pay nothing for encryption support. The expected sizes are the allocator's
// size classes from before tags existed.
func TestTagsCostNothingForUnencryptedVolumes(t *testing.T) {
	for _, c := range []struct {
		what string
		size uintptr
		most uintptr
	}{
		{"an entry", unsafe.Sizeof(entry{}), 24},
		{"a read", unsafe.Sizeof(read{}), 288},
		{"the summary of a page", unsafe.Sizeof(summary{}), 16},
		{"its slots", unsafe.Sizeof(slots{}), pageBytes},
	} {
		if c.size > c.most {
			t.Errorf("%s takes %d bytes, want at most %d", c.what, c.size, c.most)
		}
	}
}

// discardReplies is a sink that discards replies.
type discardReplies struct{}

func (discardReplies) Replies([]*wire.Reply) {}

// A small write allocates little: its reply, the slices that carry it, and what one write call
// needs.
func TestWriteAllocations(t *testing.T) {
	s := open(t, formatMem(t), testBoot)
	q := put(1, 3, 1, 5, 7)
	reqs := []*wire.Request{&q}
	if n := testing.AllocsPerRun(500, func() { s.Submit(reqs, discardReplies{}) }); n > 9 {
		t.Errorf("%v allocations", n)
	}
}
