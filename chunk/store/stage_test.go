package store

import (
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// machine is what outlives a store's process.
type machine struct {
	d      *disk.Mem
	memory []byte // of the stage; nil if there is none
	boot   string
}

var stagesMade uint64

func newMachine(t *testing.T, ringBlocks int) machine {
	return machine{formatMem(t), disk.Aligned((1 + ringBlocks) * blockBytes), testBoot}
}

// killed returns the machine after a kill. The old process cannot change it any more.
func (m machine) killed() machine {
	if m.d = m.d.Crash(0, 100); m.memory != nil {
		m.memory = append(disk.Aligned(len(m.memory))[:0], m.memory...)
	}
	return m
}

func (m machine) tryOpen() (*Store, error) {
	if m.memory == nil {
		return Open(Config{Migrate: true, Disk: m.d, BootID: m.boot})
	}
	stagesMade++
	stage := disk.NewStage(m.d, m.memory, stagesMade<<32)
	return Open(Config{Migrate: true, Disk: stage, Stage: stage, BootID: m.boot})
}

func (m machine) open(t *testing.T) *Store {
	t.Helper()
	s, err := m.tryOpen()
	if err != nil {
		t.Fatal(err)
	}
	if n := s.Usage().Note; n != "" {
		t.Fatalf("recovery takes a crash for damage: %s", n)
	}
	return s
}

func isIntact(t *testing.T, s *Store) bool {
	t.Helper()
	return mustOK(t, ask(s, wire.Request{Kind: wire.Seal, Volume: 1, Epoch: 1000})).Flags&wire.FlagIntact != 0
}

// restart opens the store on m, checks it against the models, and goes on using it.
func (p player) restart(m machine, models []model, intact bool, what string) {
	t := p.t.(*testing.T)
	p.s = m.open(t)
	if lost := !intact && m.boot == testBoot; p.s.StageLost() != lost {
		t.Fatalf("seed %d, %s: the stage must be reported lost: %v", p.seed, what, lost)
	}
	found := p.recovered(models, what)
	if len(found) > 0 && isIntact(t, p.s) != intact {
		t.Fatalf("seed %d, %s: the volume must be intact: %v", p.seed, what, intact)
	}
	p.m, p.epoch = found, 1000
	p.play(10)
	verify(t, m.killed().open(t), p.m, p.epoch, what+", and a kill")
}

// The disk stops before each of its operations, while the stage goes on accepting writes. A kill then
// loses no acknowledged write. Without the stage, flushed data survives, and the volume is not intact.
func TestStagedCrashAtEveryDiskOperation(t *testing.T) {
	seeds, step := uint64(3), 2
	if testing.Short() {
		seeds, step = 2, 9
	}
	for seed := range seeds {
		for cut := 1; ; cut += step {
			m := newMachine(t, []int{256, 24, 64}[seed])
			p := newPlayer(t, seed, m.open(t))
			base := m.d.Ops()
			m.d.CutAt(base + cut)
			models := p.cutRun(120)
			if m.d.Ops() < base+cut {
				if cut < 30 {
					t.Fatalf("seed %d: only %d disk operations were cut", seed, cut)
				}
				break
			}
			at := fmt.Sprintf(" at operation %d", cut)
			p.restart(m.killed(), models[max(0, len(models)-2):], true, "a kill"+at)
			p.restart(machine{m.d.Crash(0, 100), disk.Aligned(len(m.memory)), m.boot}, models, false, "a lost stage"+at)
			p.restart(machine{m.d.Crash(uint64(cut), 50), m.killed().memory, "boot-2"}, models, false, "a power loss"+at)
		}
	}
}

// A kill after each request, and then before each disk operation of the recovery, loses nothing.
func TestStagedKillAfterEveryRequest(t *testing.T) {
	m := newMachine(t, 64)
	p := newPlayer(t, 5, m.open(t))
	for step := range 60 {
		p.play(1)
		next := m.killed()
		for cut := 1; step%4 == 0; cut++ {
			next.d.CutAt(next.d.Ops() + cut)
			_, err := next.tryOpen()
			if next = next.killed(); err == nil {
				break
			}
		}
		s := next.open(t)
		verify(t, s, p.m, p.epoch, fmt.Sprintf("killed after request %d", step))
		if !isIntact(t, s) {
			t.Fatalf("the volume is not intact after request %d", step)
		}
	}
}

// writeBlocks writes blocks one at a time, and records them.
func writeBlocks(t *testing.T, s *Store, want model, from, to ids.Block, value uint64) {
	t.Helper()
	for b := from; b < to; b++ {
		v := ids.MakeVersion(1, value+uint64(b))
		mustOK(t, ask(s, put(1, b, 1, v, value+uint64(b))))
		want[blockID{1, b}] = state{wire.EntryData, v, value + uint64(b)}
	}
}

// Single writes share a batch, and a kill in the middle of the next one loses none of them.
func TestPartialWriteSharesABatch(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	s := m.open(t)
	lsn := s.lsn
	writeBlocks(t, s, want, 0, 20, 100)
	if s.lsn != lsn+1 {
		t.Fatalf("20 writes took %d batches", s.lsn-lsn)
	}
	q := put(1, 0, 1, ids.MakeVersion(1, 999), 999)
	if err := s.stageRuns(s.vol(1), &q, kindData); err != nil {
		t.Fatal(err)
	}
	verify(t, m.killed().open(t), want, 0, "killed with a record added")
	s.endBatch()
	verify(t, m.killed().open(t), want, 0, "killed with the batch closed")
}

// A write that does not fit behind a partial write starts a new group. The partial write must not move: the larger group
// would be copied over it.
func TestPartialWriteStaysInPlace(t *testing.T) {
	m, want := newMachine(t, 16), model{}
	s := m.open(t)
	writeBlocks(t, s, want, 0, 4, 100)
	m.d.CutAt(m.d.Ops() + 1)
	ask(s, put(1, 50, 30, ids.MakeVersion(1, 999), 999))
	verify(t, m.killed().open(t), want, 0, "the large write failed")
}

// An older release, or a process in another container, has used the store since the kill. The leftovers
// would overwrite what it wrote.
func TestStaleStageIsIgnored(t *testing.T) {
	m, want := newMachine(t, 1024), model{}
	s := m.open(t)
	writeBlocks(t, s, want, 0, 5, 100)
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	room := int(s.super.segBlocks - s.open.tail)
	mustOK(t, ask(s, put(1, 5, room+3, ids.MakeVersion(1, 900), 1))) // ends in the next segment
	m = m.killed()
	other := machine{m.d, nil, m.boot}.open(t)
	writeBlocks(t, other, want, 5, ids.Block(8+room), 1000)
	if isIntact(t, other) {
		t.Error("a store that was opened without its stage is intact")
	}
	verify(t, m.killed().open(t), want, 1000, "back with the stale stage")
}

// A process without the stage has only begun its first head. The leftovers are then given up, so the
// volume must not pass for intact.
func TestDroppedStageCountsAsPowerLoss(t *testing.T) {
	m := newMachine(t, 64)
	s := m.open(t)
	writeBlocks(t, s, model{}, 0, 5, 100)
	mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1}))
	writeBlocks(t, s, model{}, 5, 10, 100)
	m = m.killed()
	h := batchHead{opening: s.opening + 1, mark: s.super.mark(), gen: s.lsn, lsn: s.lsn, at: s.base(s.free[0]), flags: flagHead}
	b := make([]byte, blockBytes)
	h.begin(b)
	h.end(b)
	finishBatch(b, 0, 0)
	if err := disk.WriteAt(m.d, b, offset(h.at)); err != nil {
		t.Fatal(err)
	}
	for cut, failed := 1, true; failed; cut++ { // also if the Open that gives them up is killed
		next := m.killed()
		next.d.CutAt(next.d.Ops() + cut)
		_, err := next.tryOpen()
		if failed = err != nil; isIntact(t, next.killed().open(t)) {
			t.Errorf("killed at operation %d: acknowledged writes are gone, but the volume is intact", cut)
		}
	}
}

// An older copy of the disk is opened as it is.
func TestStageIsNotAppliedToAnOlderCopy(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	s := m.open(t)
	flush := func() { mustOK(t, ask(s, wire.Request{Kind: wire.Flush, Volume: 1})) }
	writeBlocks(t, s, want, 0, 5, 100)
	flush()
	older := m.d.Crash(0, 100)
	writeBlocks(t, s, model{}, 0, 5, 200)
	flush()
	writeBlocks(t, s, model{}, 0, 2, 300)
	mustOK(t, ask(s, readOf(1, 0, 2, 0))) // closes the batch
	writeBlocks(t, s, model{}, 2, 5, 300)
	verify(t, machine{older, m.killed().memory, m.boot}.open(t), want, 0, "the older copy")
}

// A release without a stage was killed, and this one takes over in the same boot.
func TestUpgradeToAStageAfterAKill(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	writeBlocks(t, machine{m.d, nil, m.boot}.open(t), want, 0, 5, 100)
	s := m.killed().open(t)
	if verify(t, s, want, 0, "upgraded"); !isIntact(t, s) {
		t.Error("the volume is not intact")
	}
}

// What is staged reaches the disk with the next step, even without a flush.
func TestStepWritesOutTheStage(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	s := m.open(t)
	writeBlocks(t, s, want, 0, 3, 100)
	s.Step(0)
	verify(t, machine{m.d, nil, m.boot}.killed().open(t), want, 0, "without the stage")
}

// The store stops when the disk refuses staged data, even if no request follows.
func TestStepReportsAFailedWriteOut(t *testing.T) {
	m := newMachine(t, 64)
	s := m.open(t)
	writeBlocks(t, s, model{}, 0, 3, 100)
	m.d.FailAt(m.d.Ops() + 1)
	if steps(s, 2); !strings.HasPrefix(s.Usage().State, "failed") {
		t.Errorf("the store is %q", s.Usage().State)
	}
}

func TestLeftoversSurviveAnUnreadableDisk(t *testing.T) {
	m, want := newMachine(t, 64), model{}
	writeBlocks(t, m.open(t), want, 0, 3, 100)
	m = m.killed()
	rules := disk.Rules{{Kind: disk.Read, Effect: disk.Fails, Errno: syscall.EIO, From: offset(logStart), To: testSize, Last: math.MaxUint64}}
	stage := disk.NewStage(disk.NewFaulty(m.d, rules, 1), m.memory, 1)
	if _, err := Open(Config{Migrate: true, Disk: stage, Stage: stage, BootID: m.boot}); err == nil {
		t.Fatal("the store opens without its log")
	}
	verify(t, m.open(t), want, 0, "with the disk readable again")
}

// A process without a stage left a torn batch. The next one has a stage, and loses it before it has written
// anything but its head.
func TestLostStageIsNoticedAfterATornTail(t *testing.T) {
	m := newMachine(t, 64)
	s := machine{m.d, nil, m.boot}.open(t)
	writeBlocks(t, s, model{}, 0, 3, 100)
	m.d.Flip(offset(s.find(1, 2)), 1)
	m = m.killed()
	writeBlocks(t, m.open(t), model{}, 5, 8, 100)
	if isIntact(t, machine{m.d, nil, m.boot}.killed().open(t)) {
		t.Error("acknowledged writes are gone, but the volume is intact")
	}
}

// The fixture is a disk followed by the memory of its stage, as a kill left them: block 0 is in an extent,
// and block 1 in a partial write. An upgrade after a crash has to read them.
func TestStageOfFormat1IsRestored(t *testing.T) {
	packed, err := os.ReadFile("testdata/stage-1.gz")
	if err != nil {
		t.Fatal(err)
	}
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(z)
	m, want := machine{disk.NewMem(testSize), b[testSize:], testBoot}, model{}
	if err := errors.Join(err, disk.WriteAt(m.d, b[:testSize], 0)); err != nil {
		t.Fatal(err)
	}
	writeBlocks(t, open(t, formatMem(t), testBoot), want, 0, 2, 100)
	s := m.killed().open(t)
	if verify(t, s, want, 0, "the fixture"); !isIntact(t, s) {
		t.Error("the volume is not intact")
	}
}
