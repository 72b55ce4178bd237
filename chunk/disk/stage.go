// This file implements Stage, which gathers the writes to a log in shared memory (ADR 71).

package disk

import (
	"slices"
	"sync"
	"unsafe"

	"github.com/cairnstore/cairn/proto/status"
)

// Stage is a Disk that completes a Log write once it is in memory that survives a kill of the process.
// Consecutive writes form an extent, which goes to the disk with direct I/O when it is large, at a
// Sync, or at WriteOut. Reads see staged data. A write that does not fit goes straight to the disk.
//
// No other write or discard may overlap a Log write until a Sync has covered it.
//
// A new Stage may hold the leftovers of a killed process. It passes all operations through until its
// user has called FinishPartial, and then Restore or Drop.
type Stage struct {
	under      Disk
	now        Immediate // under, or nil
	extentSize int64     // at which an extent goes to the disk

	mu       sync.Mutex // guards the fields below
	idle     sync.Cond  // L is mu; signaled when writing falls to 0
	mem      stageMemory
	active   bool             // the leftovers are dealt with, and the stage is not closed
	sent     uint64           // the extents below this number were submitted; only the newest may not be
	onDisk   [stageSlots]bool // by slot: written, but an older extent is not
	writing  int              // extents in flight
	syncs    []stagedSync     // waiting for extents, oldest first
	unsynced bool             // a write was submitted to the disk that no submitted sync covers
	others   int              // syncs and unstaged changes in flight on the disk
	failed   error            // the write of an extent has failed; the extents stay for the next process
}

// stagedSync is a Sync that needs the extents below a number.
type stagedSync struct {
	op    *Op
	below uint64
	done  bool // writing them is enough
}

var (
	_ Disk       = (*Stage)(nil)
	_ Immediate  = (*Stage)(nil)
	_ Sparse     = (*Stage)(nil)
	_ Prefetcher = (*Stage)(nil)
)

// extentsPerRing is the number of large extents that fill the ring.
const extentsPerRing = 8

// NewStage puts a stage in front of under, and closes that on Close. memory is aligned and at least two
// blocks long. If it does not hold a stage yet, the stage gets newID, which must never have been used.
func NewStage(under Disk, memory []byte, newID uint64) *Stage {
	s := &Stage{under: under, mem: openStageMemory(memory, under.Size(), newID), unsynced: true}
	s.now, _ = under.(Immediate)
	s.idle.L, s.extentSize = &s.mu, int64(len(s.mem.ring))/extentsPerRing
	return s
}

// ID identifies the stage's history. It changes whenever writes that the stage had completed are lost.
func (s *Stage) ID() uint64 { return s.mem.id.Load() }

// FirstUnwritten returns the oldest write that an earlier process may not have got to the disk, or nil.
func (s *Stage) FirstUnwritten() []byte {
	if s.mem.count() == 0 {
		return nil
	}
	_, data := s.mem.data(s.mem.first.Load())
	return data
}

// Restore writes the leftovers to the disk. After an error, they are still there for the next attempt.
func (s *Stage) Restore() error {
	for s.mem.count() > 0 {
		off, data := s.mem.data(s.mem.first.Load())
		if err := do(s.under, &Op{Kind: Write, Direct: true, Off: off, Bufs: [][]byte{data}}); err != nil {
			return err
		}
		s.mem.first.Add(1)
	}
	s.activate()
	return nil
}

// Drop forgets the leftovers.
func (s *Stage) Drop() {
	if s.mem.count() > 0 {
		s.mem.id.Add(1)
		s.mem.first.Store(s.mem.next.Load())
	}
	s.activate()
}

func (s *Stage) activate() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active, s.sent, s.unsynced = true, s.mem.next.Load(), true
}

// Buffer returns an empty slice in which the next Log write can be built, so that it need not be copied.
// It may have any capacity. No Log write may be in flight, and no other one may come first.
func (s *Stage) Buffer() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.active || s.failed != nil {
		return nil
	}
	s.mem.partial.state.Store(0) // still set only if an injected fault took its write
	at, bytes := s.mem.room(2 * s.extentSize)
	return s.mem.ring[at : at : at+bytes]
}

// Submit starts op.
func (s *Stage) Submit(op *Op) {
	if err := op.checkBounds(s.Size()); err != nil {
		op.Done(err)
		return
	}
	switch {
	case op.Kind == Read:
		s.read(op)
	case op.Kind == Sync:
		s.sync(op)
	case op.Kind != Write || !op.Log || !s.write(op):
		s.mu.Lock()
		s.others++
		s.mu.Unlock()
		s.pass(op)
	}
}

// pass submits an operation that is counted in others.
func (s *Stage) pass(op *Op) {
	passed := *op
	passed.Done = func(err error) {
		s.mu.Lock()
		s.others--
		s.unsynced = s.unsynced || op.Kind != Sync || err != nil
		s.mu.Unlock()
		op.Done(err)
	}
	s.under.Submit(&passed)
}

// write completes a Log write, or returns false if it cannot be staged.
func (s *Stage) write(op *Op) bool {
	var previous, full *Op
	s.mu.Lock()
	err := s.failed
	if err == nil {
		at, fits := s.place(op)
		if !fits {
			previous = s.endExtent(false)
			s.mu.Unlock()
			s.submit(previous)
			return false
		}
		previous, full = s.add(op.Off, at, total(op.Bufs))
		s.mem.partial.state.Store(0)
	}
	s.mu.Unlock()
	s.submit(previous)
	s.submit(full)
	op.Done(err)
	return true
}

// place returns the position of a write's data in the ring, where it copies the data if necessary.
func (s *Stage) place(op *Op) (at int64, fits bool) {
	if !s.active || len(op.Bufs) != 1 || len(op.Bufs[0]) == 0 || !op.aligned() {
		return 0, false
	}
	data := op.Bufs[0]
	if at, ok := s.position(data); ok {
		return at, true
	}
	s.mem.partial.state.Store(0) // see Buffer
	at, bytes := s.mem.room(int64(len(data)))
	if int64(len(data)) > bytes {
		return 0, false
	}
	Copy(s.mem.ring[at:], data)
	return at, true
}

// Copy is copy for the data of a write; the slices must not overlap. On many CPUs the built-in bypasses the
// caches from 1 MiB on, which takes longer for memory that is reused as soon as the stage's.
func Copy(to, from []byte) {
	const piece = 256 << 10
	for n := min(len(to), len(from)); n > 0; n -= piece {
		k := copy(to, from[:min(n, piece)])
		to, from = to[k:], from[k:]
	}
}

// position returns where b starts in the ring, if it came from Buffer.
func (s *Stage) position(b []byte) (int64, bool) {
	at := uintptr(unsafe.Pointer(unsafe.SliceData(b))) - uintptr(unsafe.Pointer(&s.mem.ring[0]))
	return int64(at), at < uintptr(len(s.mem.ring))
}

// add records a write whose data is in the ring. It returns the writes of the extents that this ends.
func (s *Stage) add(off, at, bytes int64) (previous, full *Op) {
	newest := s.mem.next.Load() - 1
	if o, a, n := s.mem.extent(newest); s.sent == newest && o+n == off && a+n == at {
		s.mem.extend(bytes)
		bytes += n
	} else {
		previous = s.endExtent(false)
		s.mem.add(off, at, bytes)
	}
	if bytes >= s.extentSize {
		full = s.endExtent(false)
	}
	return previous, full
}

// endExtent returns the write of the newest extent, or nil if that has been submitted.
func (s *Stage) endExtent(durable bool) *Op {
	n := s.sent
	if !s.active || s.failed != nil || n == s.mem.next.Load() {
		return nil
	}
	s.sent++
	s.writing++
	s.unsynced = s.unsynced || !durable
	off, data := s.mem.data(n)
	return &Op{Kind: Write, Direct: true, Durable: durable, Off: off, Bufs: [][]byte{data}, Done: func(err error) { s.wrote(n, err) }}
}

func (s *Stage) submit(op *Op) {
	if op != nil {
		s.under.Submit(op)
	}
}

// WriteOut starts writing everything that is staged to the disk. It returns the error of an earlier write.
func (s *Stage) WriteOut() error {
	s.mu.Lock()
	op, err := s.endExtent(false), s.failed
	s.mu.Unlock()
	s.submit(op)
	return err
}

// sync writes out the extents and then syncs the disk. If only the newest extent is not durable, one
// write does both.
func (s *Stage) sync(op *Op) {
	s.mu.Lock()
	alone := !s.unsynced && s.others == 0 && s.writing == 0
	write := s.endExtent(alone)
	s.syncs = append(s.syncs, stagedSync{op: op, below: s.sent, done: alone && write != nil})
	s.proceed()
	s.submit(write)
}

// wrote completes the write of extent n. Extents leave the ring in order.
func (s *Stage) wrote(n uint64, err error) {
	s.mu.Lock()
	if s.onDisk[n%stageSlots] = err == nil; err != nil && s.failed == nil {
		s.failed = err
	}
	for first := s.mem.first.Load(); first != s.sent && s.onDisk[first%stageSlots]; first++ {
		s.onDisk[first%stageSlots] = false
		s.mem.first.Store(first + 1)
	}
	if s.writing--; s.writing == 0 {
		s.idle.Broadcast()
	}
	s.proceed()
}

// proceed releases s.mu, and continues the syncs whose extents are on the disk.
func (s *Stage) proceed() {
	n, err := 0, s.failed
	for ; n < len(s.syncs) && (err != nil || !s.active || s.syncs[n].below <= s.mem.first.Load()); n++ {
		if !s.syncs[n].done && err == nil {
			s.others++
			s.unsynced = s.writing > 0
		}
	}
	var few [2]stagedSync
	due := append(few[:0], s.syncs[:n]...)
	s.syncs = slices.Delete(s.syncs, 0, n)
	s.mu.Unlock()
	for _, w := range due {
		if w.done || err != nil {
			w.op.Done(err)
		} else {
			s.pass(w.op)
		}
	}
}

// Size returns the size in bytes.
func (s *Stage) Size() int64 { return s.under.Size() }

// Close writes out what is staged, and closes the disk. The stage does not use its memory afterwards.
func (s *Stage) Close() error {
	_ = s.WriteOut() // what fails stays for the next process
	s.mu.Lock()
	for s.writing > 0 {
		s.idle.Wait()
	}
	s.active = false
	if s.failed == nil {
		s.failed = status.Errorf(status.Unavailable, "the disk is closed")
	}
	s.mu.Unlock()
	return s.under.Close()
}
