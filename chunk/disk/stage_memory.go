// This file defines what a Stage keeps in its memory.

package disk

import (
	"sync/atomic"
	"unsafe"
)

// stageMemory is memory that outlives the process, but not the boot. All numbers are 64 bits wide, in
// the machine's byte order.
//
//	 0       8    16      24     32        56                  4096
//	+-------+----+-------+------+---------+-------------------+------+
//	| magic | id | first | next | partial | stageSlots × slot | ring |
//	+-------+----+-------+------+---------+-------------------+------+
//
// Slot n%stageSlots describes extent n. The extents from first up to, but not including, next are not
// known to be on the disk. The process may die after any store to this memory, so each change becomes
// valid through a single one: data is copied before bytes rises, and a slot is filled before next does.
type stageMemory struct {
	*stageHeader
	ring []byte
}

type stageHeader struct {
	magic, id, first, next atomic.Uint64
	partial                stagePartial
	slots                  [stageSlots]stageSlot
}

// stageSlot says that the disk must get bytes from position at of the ring, at offset off.
type stageSlot struct{ off, at, bytes atomic.Int64 }

// stagePartial is a write that is still being built after the newest extent (stage_partial.go).
type stagePartial struct {
	off, at atomic.Int64
	state   atomic.Uint64 // bytes<<32 | note; 0 if there is no partial write
}

func (d *stagePartial) load() (off, at, bytes int64, note uint32) {
	state := d.state.Load()
	return d.off.Load(), d.at.Load(), int64(state >> 32), uint32(state)
}

const (
	stageMagic = 0x3147_534e_5249_4143 // "CAIRNSG1"
	stageSlots = 128
)

// openStageMemory takes over b, and formats it with newID unless it holds a stage for a disk of that
// size.
func openStageMemory(b []byte, diskBytes int64, newID uint64) stageMemory {
	m := stageMemory{(*stageHeader)(unsafe.Pointer(&b[:Align][0])), b[Align:len(b):len(b)]}
	if !m.valid(diskBytes) {
		m.magic.Store(0)
		m.id.Store(newID)
		m.first.Store(0)
		m.next.Store(0)
		m.partial.state.Store(0)
		m.magic.Store(stageMagic)
	}
	return m
}

func (m stageMemory) valid(diskBytes int64) bool {
	if m.magic.Load() != stageMagic || m.count() > stageSlots {
		return false
	}
	fits := func(off, at, bytes int64) bool {
		return bytes > 0 && (off|at|bytes)%Align == 0 && off >= 0 && off <= diskBytes-bytes && at >= 0 && at <= int64(len(m.ring))-bytes
	}
	for n := m.first.Load(); n != m.next.Load(); n++ {
		if !fits(m.extent(n)) {
			return false
		}
	}
	off, at, bytes, _ := m.partial.load()
	return bytes == 0 || fits(off, at, bytes)
}

func (m stageMemory) count() uint64 { return m.next.Load() - m.first.Load() }

func (m stageMemory) extent(n uint64) (off, at, bytes int64) {
	s := &m.slots[n%stageSlots]
	return s.off.Load(), s.at.Load(), s.bytes.Load()
}

// data returns the offset on the disk and the data of extent n.
func (m stageMemory) data(n uint64) (int64, []byte) {
	off, at, bytes := m.extent(n)
	return off, m.ring[at : at+bytes]
}

// add adds an extent whose data is in the ring.
func (m stageMemory) add(off, at, bytes int64) {
	s := &m.slots[m.next.Load()%stageSlots]
	s.off.Store(off)
	s.at.Store(at)
	s.bytes.Store(bytes)
	m.next.Add(1)
}

// extend adds the bytes that follow the newest extent to it.
func (m stageMemory) extend(bytes int64) { m.slots[(m.next.Load()-1)%stageSlots].bytes.Add(bytes) }

// room returns the free part of the ring where the next write goes. That is right after the newest
// extent, unless it has less than want bytes and the start of the ring has more.
func (m stageMemory) room(want int64) (at, bytes int64) {
	switch m.count() {
	case 0:
		return 0, int64(len(m.ring)) // the start is the most likely to be in the CPU's cache
	case stageSlots:
		return 0, 0
	}
	_, oldest, _ := m.extent(m.first.Load())
	_, at, bytes = m.extent(m.next.Load() - 1)
	if at += bytes; at <= oldest {
		return at, oldest - at
	}
	if bytes = int64(len(m.ring)) - at; bytes < want && oldest > bytes {
		return 0, oldest
	}
	return at, bytes
}
