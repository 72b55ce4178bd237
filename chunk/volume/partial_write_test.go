package volume

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// mirrored applies writes to a volume and to the bytes that it should then have.
type mirrored struct {
	*world
	want []byte
}

func (m mirrored) set(sector, sectors int, val byte) {
	op := &Op{Kind: OpWrite, Off: uint64(sector) * 512, Len: uint64(sectors) * 512, Data: bytes.Repeat([]byte{val}, sectors*512)}
	if copy(m.want[op.Off:], op.Data); val == 0 {
		op.Kind, op.Data = OpZero, nil
	}
	m.do(op, m.ok("write"))
}

func (m mirrored) verify() {
	m.t.Helper()
	m.until("written", m.idle)
	got := m.do(&Op{Kind: OpRead, Len: uint64(len(m.want)), Data: make([]byte, len(m.want))}, m.ok("read"))
	m.until("read", m.idle)
	for i, b := range got.Data {
		if b != m.want[i] {
			m.fail("sector %d has %d instead of %d", i/512, b, m.want[i])
		}
	}
}

func TestUnalignedSequentialWritesRunInParallel(t *testing.T) {
	for _, sectors := range []int{1, 8, 16} {
		m := mirrored{wide(t), make([]byte, testChunk)}
		m.set(0, testChunk/512, 99)
		m.roundTrips()
		for i := range 16 {
			m.set(63+i*sectors, sectors, byte(1+i))
		}
		if n := m.roundTrips(); n != 2 {
			t.Errorf("16 writes of %d sectors took %d round trips, want one to read and one to write", sectors, n)
		}
		m.verify()
	}
}

func TestPartialWriteIgnoresAnOvertakenWrite(t *testing.T) {
	m := mirrored{wide(t), make([]byte, 2*ids.BlockSize)}
	m.keep = func(_ int, q *wire.Request) bool { return q.Kind == wire.Write && q.Count == 2 }
	m.set(0, 16, 1)
	m.set(0, 8, 2)
	m.roundTrips()
	m.set(7, 2, 3)
	m.roundTrips()
	m.release()
	m.verify()
}

// Overlapping writes and zeroings take effect in the order of their submission, however the messages are reordered.
func TestOverlappingPartialWrites(t *testing.T) {
	for seed := range uint64(100) {
		m := mirrored{filled(t, seed, 1), make([]byte, 6*ids.BlockSize)}
		m.set(0, 48, 99)
		for i := range 60 {
			unit := []int{1, 8}[m.rng.IntN(2)]
			m.set(m.rng.IntN(32/unit)*unit, (1+m.rng.IntN(16/unit))*unit, byte(i%7))
			for range m.rng.IntN(12) {
				m.deliver()
			}
			if i%6 == 5 {
				m.verify()
			}
		}
		m.same()
	}
}
