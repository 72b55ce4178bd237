// This file implements Mem, an in-memory Disk for crash tests.

package disk

import (
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
)

// SectorBytes is the unit that Mem writes atomically. A crash tears writes at sector boundaries.
const SectorBytes = 512

// Mem is an in-memory disk that completes every operation inside Submit and can simulate power loss
// with Crash. Its pages are immutable, so a crash image copies only what was written since the last
// sync and shares the rest.
//
// It also models the state of Linux after a failed sync (FailWriteback): pages that are clean and
// readable, but not on the disk.
type Mem struct {
	mu      sync.Mutex // guards all fields
	size    int64
	data    []*memPage // nil: zeros
	durable []*memPage
	unsync  []uint8 // per page, a bitmap of the sectors written since the last sync
	dirty   []int   // pages with such sectors, in the order first written
	stale   []int   // pages whose writeback failed; their clean sectors may differ from durable
	ops     int     // writes and syncs so far
	failAt  int     // number of the operation that fails, counted from 1; 0 for none
	cutAt   int     // from this operation on, all fail without effect
}

const (
	memPageBytes = 4096
	pageSectors  = memPageBytes / SectorBytes
)

type memPage [memPageBytes]byte

// zeroPage stands in for a nil page.
var zeroPage memPage

func (p *memPage) bytes() *memPage {
	if p == nil {
		return &zeroPage
	}
	return p
}

var (
	_ Disk      = (*Mem)(nil)
	_ Immediate = (*Mem)(nil)
)

// NewMem returns a zeroed disk of size bytes (a multiple of SectorBytes).
func NewMem(size int64) *Mem {
	n := (size + memPageBytes - 1) / memPageBytes
	return &Mem{size: size, data: make([]*memPage, n), durable: make([]*memPage, n), unsync: make([]uint8, n)}
}

// Size returns the size in bytes.
func (m *Mem) Size() int64 { return m.size }

// Close does nothing. The data stays readable.
func (m *Mem) Close() error { return nil }

// Ops returns the number of writes, discards and syncs submitted.
func (m *Mem) Ops() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.ops
}

// FailAt makes the write or sync with number n (counted by Ops) fail with EIO.
func (m *Mem) FailAt(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.failAt = n
}

// CutAt makes every write or sync numbered n or above fail without effect, as if the power had
// failed just before it.
func (m *Mem) CutAt(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.cutAt = n
}

// Crash returns a copy of the disk as a power loss would leave it. Each unsynced sector survives
// with probability keepPercent, chosen by seed. 100 simulates killing the process.
func (m *Mem) Crash(seed uint64, keepPercent int) *Mem {
	return m.CrashKeeping(byChance(seed, keepPercent))
}

func byChance(seed uint64, keepPercent int) func(int64) bool {
	return func(s int64) bool {
		return keepPercent >= 100 || rand.NewPCG(seed, uint64(s)).Uint64()%100 < uint64(keepPercent)
	}
}

// CrashKeeping is like Crash, but keep selects the unsynced sectors that survive.
func (m *Mem) CrashKeeping(keep func(sector int64) bool) *Mem {
	m.mu.Lock()
	defer m.mu.Unlock()
	c := &Mem{size: m.size, data: slices.Clone(m.durable), unsync: make([]uint8, len(m.unsync))}
	for _, n := range m.dirty {
		c.data[n] = m.kept(n, keep)
	}
	c.durable = slices.Clone(c.data)
	return c
}

// PowerLoss is like Crash, but modifies m in place.
func (m *Mem) PowerLoss(seed uint64, keepPercent int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.dirty {
		m.data[n] = m.kept(n, byChance(seed, keepPercent))
		m.durable[n] = m.data[n]
	}
	m.synced()
	m.dropCache(nil)
}

// FailWriteback simulates the effect of a failed sync on the page cache: every unsynced sector
// becomes clean, but reaches the disk only with probability keepPercent, chosen by seed. The others
// stay readable, no later sync writes them, and a Direct read does not see them. DropCache, Crash
// and PowerLoss lose them.
func (m *Mem) FailWriteback(seed uint64, keepPercent int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, n := range m.dirty {
		m.durable[n] = m.kept(n, byChance(seed, keepPercent))
	}
	m.stale = append(m.stale, m.dirty...)
	m.synced()
}

// DropCache evicts clean pages, except those whose number keep accepts; nil keeps none.
func (m *Mem) DropCache(keep func(page int64) bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.dropCache(keep)
}

func (m *Mem) dropCache(keep func(page int64) bool) {
	m.stale = slices.DeleteFunc(m.stale, func(n int) bool {
		if keep != nil && keep(int64(n)) {
			return false
		}
		m.data[n] = m.uncached(n)
		return true
	})
}

// uncached returns page n as a direct read sees it. Such a read first writes out dirty sectors.
func (m *Mem) uncached(n int) *memPage { return m.merge(n, m.unsync[n]) }

// kept returns page n as a power loss leaves it.
func (m *Mem) kept(n int, keep func(int64) bool) *memPage {
	var mask uint8
	for i := range pageSectors {
		if m.unsync[n]&(1<<i) != 0 && keep(int64(n*pageSectors+i)) {
			mask |= 1 << i
		}
	}
	return m.merge(n, mask)
}

// merge returns the durable page n with the sectors in mask replaced by their current content.
func (m *Mem) merge(n int, mask uint8) *memPage {
	switch mask {
	case 0:
		return m.durable[n]
	case 1<<pageSectors - 1:
		return m.data[n]
	}
	p, now := *m.durable[n].bytes(), m.data[n].bytes()
	for i := range pageSectors {
		if mask&(1<<i) != 0 {
			copy(p[i*SectorBytes:(i+1)*SectorBytes], now[i*SectorBytes:])
		}
	}
	return &p
}

func (m *Mem) synced() {
	for _, n := range m.dirty {
		m.unsync[n] = 0
	}
	m.dirty = m.dirty[:0]
}

// Clear resets m to the zeroed disk that NewMem returns.
func (m *Mem) Clear() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.data)
	clear(m.durable)
	m.synced()
	m.stale, m.ops, m.failAt, m.cutAt = nil, 0, 0, 0
}

// Written calls f, in ascending order, with the current content of each sector that may hold data.
// All other sectors are zeros.
func (m *Mem) Written(f func(sector int64, b []byte)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for n, p := range m.data {
		for i := 0; p != nil && i < pageSectors; i++ {
			f(int64(n*pageSectors+i), p[i*SectorBytes:(i+1)*SectorBytes])
		}
	}
}

// Flip durably inverts one bit, to simulate bit rot or a misdirected write.
func (m *Mem) Flip(off int64, bit uint) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, pages := range [][]*memPage{m.data, m.durable} {
		p := *pages[off/memPageBytes].bytes()
		p[off%memPageBytes] ^= 1 << (bit % 8)
		pages[off/memPageBytes] = &p
	}
}

// ReadNow implements Immediate.
func (m *Mem) ReadNow(b []byte, off int64) bool {
	return m.run(&Op{Kind: Read, Off: off, Bufs: [][]byte{b}}) == nil
}

// Submit runs op synchronously.
func (m *Mem) Submit(op *Op) { op.Done(m.run(op)) }

func (m *Mem) run(op *Op) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if err := op.checkBounds(m.size); err != nil {
		return err
	}
	if op.Kind == Allocate {
		return nil
	}
	if op.Kind != Read {
		m.ops++
		if m.ops == m.failAt || m.cutAt > 0 && m.ops >= m.cutAt {
			return syscall.EIO
		}
	}
	off := op.Off
	switch op.Kind {
	case Read:
		direct := op.Direct && op.aligned()
		for _, b := range op.Bufs {
			for len(b) > 0 {
				p := m.data[off/memPageBytes]
				if direct {
					p = m.uncached(int(off / memPageBytes))
				}
				n := copy(b, p.bytes()[off%memPageBytes:])
				b, off = b[n:], off+int64(n)
			}
		}
	case Write:
		for _, b := range op.Bufs {
			for len(b) > 0 {
				n := min(int64(len(b)), memPageBytes-off%memPageBytes)
				m.put(off, b[:n])
				b, off = b[n:], off+n
			}
		}
		if op.Durable {
			m.syncRange(op.Off, off)
		}
	case Discard:
		for end := off + op.Len; off < end; {
			n := min(end-off, memPageBytes-off%memPageBytes)
			m.put(off, zeroPage[:n])
			off += n
		}
	case Sync:
		for _, n := range m.dirty {
			m.durable[n] = m.merge(n, m.unsync[n])
		}
		m.synced()
	}
	return nil
}

// syncRange makes the pages between two offsets durable.
func (m *Mem) syncRange(from, to int64) {
	m.dirty = slices.DeleteFunc(m.dirty, func(n int) bool {
		if at := int64(n) * memPageBytes; at+memPageBytes <= from || at >= to {
			return false
		}
		m.durable[n], m.unsync[n] = m.merge(n, m.unsync[n]), 0
		return true
	})
}

// put writes b, which must lie within one page.
func (m *Mem) put(off int64, b []byte) {
	n, at := int(off/memPageBytes), int(off%memPageBytes)
	if &b[0] == &zeroPage[0] && len(b) == memPageBytes {
		m.data[n] = nil
	} else {
		p := new(memPage)
		if len(b) < memPageBytes {
			*p = *m.data[n].bytes()
		}
		copy(p[at:], b)
		m.data[n] = p
	}
	if m.unsync[n] == 0 {
		m.dirty = append(m.dirty, n)
	}
	for i := at / SectorBytes; i*SectorBytes < at+len(b); i++ {
		m.unsync[n] |= 1 << i
	}
}
