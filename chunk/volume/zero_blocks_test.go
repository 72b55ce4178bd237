package volume

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// ones returns data that is stored, unlike zeros.
func ones[N int | uint64](n N) []byte { return bytes.Repeat([]byte{1}, int(n)) }

func (m mirrored) writeBytes(off uint64, data []byte) {
	copy(m.want[off:], data)
	m.do(&Op{Kind: OpWrite, Off: off, Len: uint64(len(data)), Data: data}, m.ok("write"))
	m.until("written", m.idle)
}

// storedBlocks returns the number of data blocks on the first store.
func (w *world) storedBlocks() (n int) {
	for _, b := range w.stores[0].blocks {
		if len(b.data) > 0 {
			n++
		}
	}
	return n
}

func TestWrittenZerosTakeNoSpace(t *testing.T) {
	const block, all = ids.BlockSize, testChunk / ids.BlockSize
	zeros := func(n int) []byte { return make([]byte, n) }
	for _, c := range []struct {
		name  string
		off   uint64
		parts [][]byte
		freed int
	}{
		{"one block", block, [][]byte{zeros(block)}, 1},
		{"a whole chunk", 0, [][]byte{zeros(testChunk)}, all},
		{"two runs", 0, [][]byte{zeros(8 * block), ones(block), zeros(9 * block), ones(block)}, 17},
		{"a short run", 0, [][]byte{ones(block), zeros(7 * block), ones(block)}, 0},
		{"unaligned", 512, [][]byte{zeros(10 * block)}, 9},
		{"one last byte", 0, [][]byte{zeros(9*block - 1), ones(1)}, 8},
		{"a sector", block, [][]byte{zeros(512)}, 0},
	} {
		for _, kind := range []string{"thin", "thick", "encrypted"} {
			w := newWorld(t, 1)
			if w.vol.Thick = kind == "thick"; kind == "encrypted" {
				w.encrypt()
			}
			w.serving()
			m := mirrored{w, make([]byte, testChunk)}
			m.writeBytes(0, bytes.Repeat([]byte{9}, testChunk))
			m.writeBytes(c.off, bytes.Join(c.parts, nil))
			m.verify()
			want := all
			if kind == "thin" {
				want -= c.freed
			}
			if got := w.storedBlocks(); got != want {
				t.Errorf("%s, %s: %d blocks are stored, want %d", c.name, kind, got, want)
			}
		}
	}
}

func TestAllocatedZerosTakeSpace(t *testing.T) {
	w := newWorld(t, 1)
	w.serving()
	w.do(&Op{Kind: OpZero, Allocate: true, Len: testChunk}, w.ok("write"))
	if w.until("written", w.idle); w.storedBlocks() != testChunk/ids.BlockSize {
		t.Errorf("only %d blocks are stored", w.storedBlocks())
	}
}

func TestClearedBlockOfAFullStoreCanBeOverwritten(t *testing.T) {
	w := filledUp(t, 1)
	w.do(&Op{Kind: OpWrite, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, w.ok("write"))
	w.until("written", w.idle)
	if got := w.ends(&Op{Kind: OpWrite, Len: ids.BlockSize}); got != status.OK {
		t.Errorf("the overwrite gets %v", got)
	}
}

func TestFullStoreTakesZerosForAHole(t *testing.T) {
	w := filledUp(t, 1)
	before := w.storedBlocks()
	w.do(&Op{Kind: OpWrite, Off: 6 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, w.ok("write"))
	if w.until("written", w.idle); w.storedBlocks() != before {
		t.Error("the zeros take space")
	}
}
