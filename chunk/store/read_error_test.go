package store

import (
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// sickStore is a store whose disk can fail reads, with a clock that the test advances.
type sickStore struct {
	*Store
	mem    *disk.Mem
	faulty *disk.Faulty
	clock  time.Duration
	timers []func() // they all fire at the next step
}

func (s *sickStore) Now() time.Duration              { return s.clock }
func (s *sickStore) After(_ time.Duration, f func()) { s.timers = append(s.timers, f) }

func openSick(t *testing.T, d *disk.Mem) *sickStore {
	s := &sickStore{mem: d, faulty: disk.NewFaulty(d, nil, 1), clock: time.Hour}
	var err error
	if s.Store, err = Open(Config{Disk: s.faulty, BootID: testBoot, Clock: s}); err != nil {
		t.Fatal(err)
	}
	return s
}

// failReads fails the reads that overlap a range of bytes or, if to is 0, all reads.
func (s *sickStore) failReads(from, to int64) {
	s.faulty.SetRules(disk.Rules{{Kind: disk.Read, First: 1, Last: 1 << 60, From: from, To: to, Effect: disk.Fails, Errno: syscall.EIO}})
}

func (s *sickStore) wait(d time.Duration) {
	for end := s.clock + d; s.clock < end; s.clock += 100 * time.Millisecond {
		timers := s.timers
		s.timers = nil
		for _, fire := range timers {
			fire()
		}
		s.Step(s.clock)
	}
}

func (s *sickStore) startScrub(t *testing.T) {
	t.Helper()
	if err := s.StartScrub(0, 1<<30); err != nil {
		t.Fatal(err)
	}
}

func (s *sickStore) finishScrub(t *testing.T) Scrub {
	t.Helper()
	for end := s.clock + time.Hour; s.ScrubStatus().Running; s.wait(time.Second) {
		if s.clock > end {
			t.Fatalf("the scrub has no end: %+v", s.ScrubStatus())
		}
	}
	return s.ScrubStatus()
}

// wantIntact checks the running store, and what it finds on its disk after a power loss.
func (s *sickStore) wantIntact(t *testing.T, m model, epoch ids.Epoch) {
	t.Helper()
	verify(t, s.Store, m, epoch, "after the read errors")
	mustOK(t, ask(s.Store, wire.Request{Kind: wire.Flush, Volume: 1, Epoch: epoch}))
	again := open(t, s.mem.Crash(2, 0), "boot-2")
	if note := again.Usage().Note; note != "" {
		t.Fatal(note)
	}
	verify(t, again, m, epoch, "after a restart")
}

func TestScrubWaitsForReadErrorsToPass(t *testing.T) {
	d, p := sample(t, 31)
	s := openSick(t, d.Crash(1, 100))
	s.startScrub(t)
	s.failReads(0, 0)
	s.wait(3 * time.Second)
	s.faulty.SetRules(nil)
	if st := s.finishScrub(t); st.Blocks == 0 || st.BadBlocks+st.BadHeads+st.NotRewritten > 0 {
		t.Errorf("%+v", st)
	}
	s.wantIntact(t, p.m, p.epoch)
}

func TestScrubReportsLastingReadErrorsAndDestroysNothing(t *testing.T) {
	d, p := sample(t, 31)
	s := openSick(t, d.Crash(1, 100))
	s.startScrub(t)
	s.failReads(offset(logStart), testSize)
	if st := s.finishScrub(t); st.BadBlocks == 0 || st.NotRewritten == 0 || len(s.BadBlocks()) == 0 {
		t.Errorf("%+v", st)
	}
	s.faulty.SetRules(nil)
	s.wantIntact(t, p.m, p.epoch)
	s.startScrub(t)
	if st := s.finishScrub(t); st.BadBlocks+st.NotRewritten > 0 || len(s.BadBlocks()) > 0 {
		t.Errorf("%d blocks still count as bad: %+v", len(s.BadBlocks()), st)
	}
}

// manyWindowsMem has segments of several windows.
func manyWindowsMem(t *testing.T) *disk.Mem {
	const segment = 4 * windowBlocks * blockBytes
	d := disk.NewMem(logStart*blockBytes + 24*segment)
	if err := Make(d, Format{ID: testID, Incarnation: 1, Cluster: "c", SegmentBytes: segment}); err != nil {
		t.Fatal(err)
	}
	return d
}

// writeBatches writes the first blocks of chunk 1, in batches of the given size.
func (s *sickStore) writeBatches(t *testing.T, blocks, size ids.Block) {
	for b := ids.Block(0); b < blocks; b += size {
		mustOK(t, ask(s.Store, put(1, b, int(size), ids.MakeVersion(1, 1), uint64(b))))
		mustOK(t, ask(s.Store, wire.Request{Kind: wire.Flush, Volume: 1}))
	}
}

// While guests commit, the scrub reads small windows, which end before the bad block of a large batch.
func TestScrubPassesABadBlockBesideCommits(t *testing.T) {
	s, replies := openSick(t, manyWindowsMem(t)), newInbox()
	s.writeBatches(t, 256, 256)
	s.failReads(offset(s.find(1, 200)), offset(s.find(1, 200))+1)
	s.startScrub(t)
	for n := uint64(2); s.ScrubStatus().Running; n++ {
		if n > 1000 {
			t.Fatalf("the scrub has no end: %+v", s.ScrubStatus())
		}
		q := put(2, 0, 1, ids.MakeVersion(1, n), n)
		s.Submit([]*wire.Request{&q, {Kind: wire.Flush, Volume: 1}}, replies)
		s.wait(500 * time.Millisecond)
	}
	if st := s.ScrubStatus(); st.BadBlocks != 1 {
		t.Errorf("%+v", st)
	}
}

func TestScrubFindsDamageNextToAKnownGap(t *testing.T) {
	s := openSick(t, manyWindowsMem(t))
	s.writeBatches(t, 200, 10)
	from := offset(s.find(1, 50) - 1) // the records of a batch
	for wantBad, to := range []int64{from + 1, offset(s.find(1, 60)) + 1} {
		s.failReads(from, to)
		s.startScrub(t)
		if st := s.finishScrub(t); st.BadHeads != 1 || len(s.BadBlocks()) != wantBad {
			t.Fatalf("%d bad blocks, want %d: %+v", len(s.BadBlocks()), wantBad, st)
		}
	}
}

func TestScrubRewritesTheUnreadableSuperblock(t *testing.T) {
	s := openSick(t, formatMem(t))
	s.mem.Flip(blockBytes+100, 1)
	s.failReads(blockBytes, blockBytes+1)
	s.startScrub(t)
	if st := s.finishScrub(t); st.Repaired != 1 {
		t.Errorf("%+v", st)
	}
	if _, bad, err := readSuper(s.mem); bad >= 0 || err != nil {
		t.Errorf("copy %d is still damaged: %v", bad, err)
	}
}

// Damaged records span several windows, and the first has a block that cannot be read. Recording the gap as
// known would turn that block into a hole at the next start.
func TestScrubKeepsGapWithUnreadableBlockUnknown(t *testing.T) {
	const batch = 50
	d := manyWindowsMem(t)
	s := openSick(t, d)
	s.writeBatches(t, 2*windowBlocks, batch)
	first := offset(s.find(1, 0))
	for at := first - blockBytes; at < first+(windowBlocks+batch)*blockBytes; at += blockBytes {
		b := make([]byte, blockBytes)
		if err := disk.ReadAt(d, b, at); err != nil {
			t.Fatal(err)
		} else if _, isBatch := parseBatch(b); isBatch {
			d.Flip(at, 1)
		}
	}
	s.failReads(first, first+1)
	s.startScrub(t)
	if st := s.finishScrub(t); st.BadHeads < 2 || st.BadBlocks != 1 || st.NotRewritten == 0 {
		t.Fatalf("%+v", st)
	}
	mustOK(t, ask(s.Store, wire.Request{Kind: wire.Flush, Volume: 1}))
	rebuilt := d.Crash(1, 0)
	rebuilt.Flip(s.roots[0].manifest.off, 1) // the checkpoint still has the block
	if again := open(t, rebuilt, "boot-2"); again.Usage().Note == "" {
		t.Fatal("the store reports no damage, although it has lost the record of a block")
	}

	s.faulty.SetRules(nil)
	s.startScrub(t)
	if st := s.finishScrub(t); st.BadBlocks+st.NotRewritten > 0 {
		t.Fatalf("%+v", st)
	}
	mustOK(t, ask(s.Store, wire.Request{Kind: wire.Flush, Volume: 1}))
	again := open(t, d.Crash(1, 0), "boot-2")
	r := mustOK(t, ask(again, readOf(1, 0, 1, 0)))
	if why := compare(state{wire.EntryData, ids.MakeVersion(1, 1), 0}, r.Entries[0], r.Data); why != "" || again.Usage().Note != "" {
		t.Fatalf("block 0 %s; %s", why, again.Usage().Note)
	}
}

// A full store is overwritten while compaction gets errors or wrong data. Writes resume once the disk works.
func TestCompactionResumesAfterReadErrors(t *testing.T) {
	for _, rule := range []string{"read fails EIO", "read flips 3"} {
		t.Run(rule, func(t *testing.T) {
			rules, err := disk.ParseRules(rule)
			if err != nil {
				t.Fatal(err)
			}
			s, replies := openSick(t, formatMem(t)), newInbox()
			blocks, sent := uint64(s.capacity*9/10), uint64(0)
			// write sends one overwrite, and reports whether the store has accepted it.
			write := func() bool {
				sent++
				q := put(1, ids.Block(sent*7919%blocks), 1, ids.MakeVersion(1, sent), sent)
				if sent > blocks {
					q = put(1, ids.Block(sent*sent*31%100003%blocks), 1, ids.MakeVersion(1, sent), sent)
				}
				q.ID = sent
				s.Submit([]*wire.Request{&q}, replies)
				s.wait(100 * time.Millisecond)
				return replies.got[sent] != nil
			}
			for range blocks {
				write()
			}
			s.faulty.SetRules(rules)
			for write() {
				if sent > 20*blocks {
					t.Fatal("writes do not depend on compaction")
				}
			}
			s.wait(5 * time.Second)
			s.faulty.SetRules(nil)
			s.wait(backoffMax)
			if replies.got[sent] == nil {
				t.Fatal("the write still waits")
			}
			mustOK(t, replies.got[sent])
		})
	}
}

// A bad sector is replaced only when it is written, so its segment has to be freed.
func TestCompactionPassesABadSector(t *testing.T) {
	for _, bad := range []ids.Block{1, 20} { // live and dead
		s, want := openSick(t, formatMem(t)), model{}
		writeBlocks(t, s.Store, want, 0, 40, 100)
		at := s.find(1, bad)
		victim := s.segOf(at)
		s.failReads(offset(at), offset(at)+1)
		writeBlocks(t, s.Store, want, 3, 40, 200)
		writeBlocks(t, s.Store, want, 3, 40, 300)
		s.wait(time.Minute)
		if known := s.BadBlocks(); bad == 20 && (victim.state != segFree || len(known) > 0) {
			t.Errorf("a dead block keeps its segment in use, or counts as bad: %v", known)
		} else if bad == 1 && (victim.live != 1 || len(known) != 1 || known[0].Block != bad) {
			t.Errorf("%d blocks stay, and the bad ones are %v", victim.live, known)
		}
		s.faulty.SetRules(nil)
		s.wantIntact(t, want, 0)
	}
}
