package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A read says whether the disk has failed it or the data is wrong, and the store remembers the block.
func TestReadTellsFailedDiskFromWrongData(t *testing.T) {
	d := manyWindowsMem(t)
	s := openSick(t, d)
	s.writeBatches(t, 4, 4)
	read := wire.Request{Kind: wire.Read, Volume: 1, Chunk: 1, Block: 2, Count: 1}
	s.failReads(0, 0)
	if rep := ask(s.Store, read); rep.Status != status.Corrupt || rep.Flags&wire.FlagUnreadable == 0 {
		t.Fatalf("a failed read: %+v", rep)
	}
	s.faulty.SetRules(nil)
	mustOK(t, ask(s.Store, read))
	read.Block = 3
	d.Flip(offset(s.find(1, 3)), 0)
	if rep := ask(s.Store, read); rep.Status != status.Corrupt || rep.Flags&wire.FlagUnreadable != 0 {
		t.Fatalf("a corrupt block: %+v", rep)
	}
	if bad := s.BadBlocks(); len(bad) != 2 || bad[0].Block != 2 || bad[1].Block != 3 {
		t.Errorf("bad blocks: %+v", bad)
	}
	s.startScrub(t)
	if st := s.finishScrub(t); st.BadBlocks != 1 || len(s.BadBlocks()) != 1 {
		t.Errorf("after a scrub: %+v, %+v", st, s.BadBlocks())
	}
}

// A gateway would replace a corrupt block with poison, and then drop this replica.
func TestCopyIsNotToldOfCorruptionThatTheDiskDoesNotConfirm(t *testing.T) {
	d := manyWindowsMem(t)
	s := openSick(t, d)
	s.writeBatches(t, 4, 4)
	read := wire.Request{Kind: wire.Read, Flags: wire.FlagEntries | wire.FlagRaw, Volume: 1, Chunk: 1, Block: 2, Count: 1}
	s.faulty.SetRules(rulesOf(t, "read flips 600"))
	if rep := ask(s.Store, read); rep.Status != status.Corrupt || rep.Flags&wire.FlagUnreadable == 0 {
		t.Fatalf("while all reads are wrong: %v, flags %x", rep.Status, rep.Flags)
	}
	s.faulty.SetRules(nil)
	mustOK(t, ask(s.Store, read))
	d.Flip(offset(s.find(1, 2)), 0)
	if rep := ask(s.Store, read); rep.Status != status.Corrupt || rep.Flags&wire.FlagUnreadable != 0 {
		t.Fatalf("a corrupt block: %v, flags %x", rep.Status, rep.Flags)
	}
}
