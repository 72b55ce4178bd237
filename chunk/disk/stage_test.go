package disk

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
)

// heldDisk completes writes and syncs only when the test says so, in any order.
type heldDisk struct {
	*Mem
	held []*Op
}

func (d *heldDisk) Submit(op *Op) {
	if op.Kind == Read {
		d.Mem.Submit(op)
	} else {
		d.held = append(d.held, op)
	}
}

func (d *heldDisk) complete(i int) {
	op := d.held[i]
	d.held = slices.Delete(d.held, i, i+1)
	d.Mem.Submit(op)
}

const testStageBytes = 33 * Align

func emptyStage(under Disk) (*Stage, []byte) {
	memory := Aligned(testStageBytes)
	s := NewStage(under, memory, 7)
	s.Drop()
	return s, memory
}

// restored returns the disk as the next process finds it.
func restored(t *testing.T, d *Mem, memory []byte) *Mem {
	t.Helper()
	d = d.Crash(0, 100)
	s := NewStage(d, append(Aligned(len(memory))[:0], memory...), 8)
	s.FinishPartial(func([]byte, uint32) {})
	if err := s.Restore(); err != nil || s.ID() != 7 {
		t.Fatalf("stage %d: %v", s.ID(), err)
	}
	return d
}

func contents(t *testing.T, d Disk, n int) []byte {
	t.Helper()
	b := make([]byte, n)
	if err := ReadAt(d, b, 0); err != nil {
		t.Fatal(err)
	}
	return b
}

// stagedLog appends to a log through a stage, and remembers what it was promised.
type stagedLog struct {
	s                *Stage
	rng              *rand.Rand
	want             []byte // the disk up to the last submitted write
	written, durable int    // prefixes of want
	writing          bool
	errs             error
}

func (l *stagedLog) write() {
	if l.rng.IntN(8) == 0 { // the next segment
		l.want = append(l.want, zeroPage[:]...)
	}
	n := (1 + l.rng.IntN([]int{1, 3, 40}[l.rng.IntN(3)])) * Align
	b := Aligned(n)
	if lent := l.s.Buffer(); cap(lent) >= n && l.rng.IntN(4) > 0 {
		b = lent[:n]
	}
	for i := 0; i < n; i += SectorBytes {
		copy(b[i:], bytes.Repeat([]byte{byte(1 + l.rng.IntN(255))}, SectorBytes))
	}
	off := len(l.want)
	l.want, l.writing = append(l.want, b...), true
	l.s.Submit(&Op{Kind: Write, Direct: true, Log: l.rng.IntN(16) > 0, Off: int64(off), Bufs: [][]byte{b}, Done: func(err error) {
		l.written, l.writing, l.errs = off+n, false, errors.Join(l.errs, err)
	}})
}

func (l *stagedLog) sync() {
	covers := l.written
	l.s.Submit(&Op{Kind: Sync, Done: func(err error) { l.durable, l.errs = max(l.durable, covers), errors.Join(l.errs, err) }})
}

// Whatever the order in which the disk completes operations: reads and the next process see every
// completed write, and a power loss keeps what a sync has covered.
func TestStageKeepsItsPromises(t *testing.T) {
	for seed := range uint64(40) {
		d := &heldDisk{Mem: NewMem(32 << 20)}
		s, memory := emptyStage(d)
		l := &stagedLog{s: s, rng: rand.New(rand.NewPCG(seed, 1))}
		for step := range 100 {
			switch n := l.rng.IntN(10); {
			case n < 3 && !l.writing:
				l.write()
			case n == 3 || n == 4 && seed%2 == 0:
				l.sync()
			case n == 5:
				l.errs = errors.Join(l.errs, s.WriteOut())
			case len(d.held) > 0:
				d.complete(l.rng.IntN(len(d.held)))
			}
			from := max(0, l.written-(1+l.rng.IntN(8))*Align)
			now := make([]byte, l.written-from)
			for what, wrong := range map[string]bool{
				"a read":       !bytes.Equal(contents(t, s, l.written), l.want[:l.written]),
				"ReadNow":      s.ReadNow(now, int64(from)) && !bytes.Equal(now, l.want[from:l.written]),
				"a kill":       !bytes.Equal(contents(t, restored(t, d.Mem, memory), l.written), l.want[:l.written]),
				"a power loss": !bytes.Equal(contents(t, d.Crash(0, 0), l.durable), l.want[:l.durable]),
				"an operation": l.errs != nil,
			} {
				if wrong {
					t.Fatalf("seed %d, step %d: wrong after %s: %v", seed, step, what, l.errs)
				}
			}
		}
		for len(d.held) > 0 {
			d.complete(0)
		}
		for l.sync(); len(d.held) > 0; {
			d.complete(0)
		}
		if l.durable != len(l.want) || s.FirstUnwritten() != nil {
			t.Fatalf("seed %d: %d of %d bytes are durable at the end", seed, l.durable, len(l.want))
		}
	}
}

func logBlock(s *Stage, n int64) error {
	b := Aligned(Align)
	b[0] = byte(n + 1)
	return do(s, &Op{Kind: Write, Direct: true, Log: true, Off: n * Align, Bufs: [][]byte{b}})
}

// Small writes reach the disk together, and a commit takes one operation.
func TestStageSavesDiskOperations(t *testing.T) {
	d := NewMem(1 << 20)
	s, _ := emptyStage(d)
	if err := errors.Join(logBlock(s, 0), logBlock(s, 1), logBlock(s, 2)); err != nil || d.Ops() != 0 {
		t.Fatalf("%d operations for three writes: %v", d.Ops(), err)
	}
	if err := SyncAll(s); err != nil || d.Ops() != 2 {
		t.Fatalf("%d operations with the first sync: %v", d.Ops(), err)
	}
	if err := errors.Join(logBlock(s, 3), SyncAll(s)); err != nil || d.Ops() != 3 {
		t.Fatalf("%d operations with a commit: %v", d.Ops(), err)
	}
}

// A write that fails in the background fails every later write and sync. Its data stays readable, and is
// left to the next process.
func TestStageKeepsWhatTheDiskRefuses(t *testing.T) {
	d := NewMem(1 << 20)
	s, memory := emptyStage(d)
	if err := logBlock(s, 0); err != nil {
		t.Fatal(err)
	}
	d.FailAt(1)
	_ = s.WriteOut() // it reports earlier failures
	for _, err := range []error{s.WriteOut(), SyncAll(s), logBlock(s, 1), SyncAll(s)} {
		if !errors.Is(err, syscall.EIO) {
			t.Errorf("after the failure: %v", err)
		}
	}
	if contents(t, s, Align)[0] != 1 {
		t.Error("the write is no longer readable")
	}
	if err := s.Close(); err != nil || contents(t, restored(t, d, memory), Align)[0] != 1 {
		t.Errorf("the next process does not get the write: %v", err)
	}
}

// Memory that is not a stage for this disk gets a new identity, so that nobody trusts it.
func TestStageRejectsDamagedMemory(t *testing.T) {
	for name, damage := range map[string]func(m stageMemory){
		"magic":           func(m stageMemory) { m.magic.Add(1) },
		"count":           func(m stageMemory) { m.first.Store(2) },
		"beyond the disk": func(m stageMemory) { m.slots[0].off.Store(1 << 20) },
		"beyond the ring": func(m stageMemory) { m.slots[0].at.Store(testStageBytes) },
		"unaligned":       func(m stageMemory) { m.slots[0].bytes.Add(1) },
		"partial write":   func(m stageMemory) { m.partial.state.Store(1 << 62) },
	} {
		d := NewMem(1 << 20)
		s, memory := emptyStage(d)
		if err := logBlock(s, 0); err != nil {
			t.Fatal(err)
		}
		damage(s.mem)
		if s = NewStage(d, memory, 8); s.ID() != 8 || s.FirstUnwritten() != nil {
			t.Errorf("%s: the stage is kept", name)
		}
	}
}

// A rule about writes applies to each acknowledged write, so it rules out partial writes.
func TestFaultyAllowsPartialWritesWithoutWriteRules(t *testing.T) {
	s, _ := emptyStage(NewMem(1 << 20))
	f := NewFaulty(s, Rules{{Kind: Read, Effect: Lost}}, 1)
	if !f.KeepPartial(0, s.Buffer()[:Align], 1) || f.KeepPartial(0, Aligned(Align), 1) {
		t.Error("only a partial write in the stage's memory must be kept")
	}
	if f.SetRules(Rules{{Kind: Write, Effect: Lost}}); f.KeepPartial(0, s.Buffer()[:Align], 1) {
		t.Error("a partial write bypasses the rule")
	}
}

func TestCopy(t *testing.T) {
	from := make([]byte, 1<<20+Align)
	for i := range from {
		from[i] = byte(i%251 + 1)
	}
	for _, n := range []int{0, 1, 256<<10 - 1, 256 << 10, 256<<10 + 1, 1 << 20} {
		short, long := make([]byte, n), make([]byte, len(from))
		Copy(short, from)
		Copy(long, from[:n])
		if !bytes.Equal(short, from[:n]) || !bytes.Equal(long[:n], short) || long[n] != 0 {
			t.Errorf("a copy of %d bytes is wrong", n)
		}
	}
}
