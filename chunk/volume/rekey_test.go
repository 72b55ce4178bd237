package volume

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The header may name the new key at any moment for the versions that a rekey has reserved. Data
// writes at those versions wait until the engine knows the outcome. Trims need no key and continue.
//
// Safeguard: hasKey.
func TestNoDataIsWrittenAtAReservedVersion(t *testing.T) {
	for seed := range uint64(8) {
		w := newWorld(t, seed)
		w.encrypt()
		w.serving()
		w.write(3, 9)
		w.until("written", w.idle)
		row := cipher.Row{From: w.e.Ahead(), Key: 1, Salt: [32]byte{1}}
		w.e.counter = row.From.Counter() - 1 // the guest has kept writing
		w.write(3, 10)
		since := w.now
		w.until("time passes", func() bool { return w.now-since > 3*spaceRetry })
		if w.e.counter >= row.From.Counter() {
			w.fail("data is written with the old key at the version of the new one")
		}
		if k := w.ends(&Op{Kind: OpTrim, Off: 6 * ids.BlockSize, Len: ids.BlockSize}); k != status.OK {
			w.fail("a trim: %v", k)
		}
		if seed%2 == 0 {
			w.e.CancelRenew()
		} else {
			w.crypt.header.Rows = append(w.crypt.header.Rows, row)
			w.crypt.look = w.ring()
			w.e.Renew(w.ring(), row.From)
		}
		w.until("written", w.idle)
		op := &Op{Kind: OpRead, Off: 3 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
		if k := w.ends(op); k != status.OK || !bytes.HasPrefix(op.Data, []byte{10}) {
			w.fail("it reads %d: %v", op.Data[0], k)
		}
	}
}

// A header write may be sent to a store that has no space for it. Reads do not wait for that write.
//
// Safeguard: serveWithoutRow.
func TestEncryptionServesReadsWithoutSpaceForHeader(t *testing.T) {
	w := newWorld(t, 1)
	w.encrypt()
	w.serving()
	w.write(3, 9)
	w.flush()
	w.until("written", w.idle)
	w.crypt.held = true
	w.attach()
	w.until("attached", func() bool { return w.e.state == Serving })
	for _, s := range w.stores {
		s.full, s.sudden = true, true
	}
	w.step(&Keys{Own: w.ring(), Pending: true})
	w.step(&Submit{Ops: []*Op{{Kind: OpWrite, Header: true, Off: w.e.HeaderOffset(), Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}}})
	w.until("unlocked", func() bool { return !w.e.Locked() })
	if k := w.ends(&Op{Kind: OpRead, Off: 3 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}); k != status.OK {
		w.fail("a read: %v", k)
	}
	if k := w.ends(&Op{Kind: OpWrite, Off: 3 * ids.BlockSize, Len: ids.BlockSize}); k != status.NoSpace {
		w.fail("a write: %v", k)
	}
}
