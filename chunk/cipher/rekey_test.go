package cipher

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// writer is the current epoch of a volume. It remembers the blocks that all epochs have written.
type writer struct {
	t      *testing.T
	o      *Opener
	ring   *Ring
	epoch  ids.Epoch
	next   uint64
	blocks []sealedBlock
}

type sealedBlock struct {
	v    ids.Version
	tag  wire.Tag
	text []byte
}

var content = bytes.Repeat([]byte{3}, ids.BlockSize)

func (w *writer) Ahead() ids.Version { return ids.MakeVersion(w.epoch, w.next+10) }
func (w *writer) CancelRenew()       {}
func (w *writer) Retry(error) bool   { return false }

func (w *writer) Renew(r *Ring, from ids.Version) bool {
	w.ring, w.next = r, from.Counter()
	return true
}

// attach starts the next epoch and writes a block.
func (w *writer) attach() {
	w.t.Helper()
	w.epoch, w.next = w.epoch+1, 1
	var err error
	if w.ring, err = w.o.Own(1, "k", w.o.NewRow(ids.MakeVersion(w.epoch, 0))); err != nil {
		w.t.Fatalf("epoch %d: %v", w.epoch, err)
	}
	w.write()
}

func (w *writer) write() {
	w.t.Helper()
	b, tags := sealedBlock{v: ids.MakeVersion(w.epoch, w.next), text: make([]byte, SealedBytes(1))}, make([]wire.Tag, 1)
	if !w.ring.seal(b.text, tags, 1, 1, b.v, content) {
		w.t.Fatalf("version %v has no row", b.v)
	}
	b.tag = tags[0]
	w.blocks, w.next = append(w.blocks, b), w.next+1
}

func (w *writer) rekey(by string) error {
	k, err := w.o.NewKey(1, by)
	if err == nil {
		err = k.Apply(w)
	}
	if err == nil {
		w.write()
	}
	return err
}

// check decrypts every block with the current header, without modifying it.
func (w *writer) check(when string) {
	w.t.Helper()
	r, err := w.o.Origin(1, 1)
	if err != nil {
		w.t.Fatalf("%s: %v", when, err)
	}
	for _, x := range w.blocks {
		if b := bytes.Clone(x.text[:ids.BlockSize]); !r.Open(1, 1, x.v, &x.tag, b) || !bytes.Equal(b, content) {
			w.t.Fatalf("%s: version %v cannot be read", when, x.v)
		}
	}
}

// checkEachBlockLost reads every block while one block of the header is unreadable, or empty.
func (w *writer) checkEachBlockLost(h *headers, when string) {
	w.t.Helper()
	for off := uint64(0); off < w.o.Bytes; off += ids.BlockSize {
		block := h.b[off : off+ids.BlockSize]
		was := slices.Clone(block)
		if slices.Max(was) == 0 {
			continue
		}
		h.lost[off] = true
		w.check(fmt.Sprintf("%s, with byte %d unreadable", when, off))
		delete(h.lost, off)
		clear(block)
		w.check(fmt.Sprintf("%s, with byte %d empty", when, off))
		copy(block, was)
	}
}

func TestNoSingleBlockOfTheHeaderLosesTheVolume(t *testing.T) {
	o, h := newOpener(256 << 10)
	w := &writer{t: t, o: o}
	for range 2*rowsPerBlock + 1 {
		w.attach()
	}
	w.checkEachBlockLost(h, "as written")
	clear(h.b[len(h.b)/2:]) // as an older release leaves it
	w.attach()
	w.checkEachBlockLost(h, "after the first attach by this program")
}

// The keys outgrow their block, and every rekey is first interrupted at each of its writes.
func TestRekeyChainsKeysAndSurvivesInterruption(t *testing.T) {
	for _, by := range []string{"k", string(bytes.Repeat([]byte{'k'}, 2800))} { // as large as a key service's longest response
		o, h := newOpener(256 << 10)
		w := &writer{t: t, o: o}
		w.attach()
		for n := range 45 {
			for cut := 0; ; cut++ {
				h.left = cut
				err := w.rekey(by)
				if h.left = -1; err == nil {
					break
				}
				when := fmt.Sprintf("rekey %d, cut at write %d", n, cut)
				if w.check(when); n < 2 && cut > 0 {
					w.attach()
					w.checkEachBlockLost(h, when)
				} else if cut > 0 {
					w.attach()
				}
				if n%8 != 0 && cut == 1 {
					cut = 100
				}
			}
		}
		w.checkEachBlockLost(h, "in the end")
		if got, err := o.Look(); err != nil || got.Version != chained || !slices.Equal(got.WrappedBy(), []string{by}) {
			t.Errorf("the header is %+v: %v", got, err)
		}
	}
}

// A reader of version 1 needs all keys in block 0, and the rows from block 2 on.
func TestRekeyKeepsHeaderVersionWhileKeysFit(t *testing.T) {
	o, h := newOpener(64 << 10)
	w := &writer{t: t, o: o}
	w.attach()
	for n := 2; n <= 32; n++ {
		if err := w.rekey("default"); err != nil {
			t.Fatal(err)
		}
		keys, err := DecodeKeys(h.b[:ids.BlockSize])
		rows, rerr := decodeRows(h.b[rowAt(0):])
		if err != nil || rerr != nil || keys.Version != 1 || len(keys.Keys) != n || len(rows) != n || int(rows[n-1].Key) != n {
			t.Fatalf("with %d keys: %+v, %d rows: %v, %v", n, keys, len(rows), err, rerr)
		}
	}
}

// After an interrupted rekey, the previous release kept writing with its old key, or unencrypted.
func TestRingReadsBlocksWrittenAfterInterruptedRekey(t *testing.T) {
	o, _ := newOpener(64 << 10)
	w := &writer{t: t, o: o}
	w.attach()
	old := w.ring
	if err := w.rekey("k"); err != nil {
		t.Fatal(err)
	}
	w.ring = old
	w.write()
	w.check("with the old key")

	o, _ = newOpener(64 << 10)
	w = &writer{t: t, o: o, epoch: 1}
	if err := w.rekey("k"); err != nil {
		t.Fatal(err)
	}
	w.attach()
	for v, want := range map[ids.Version]bool{ids.MakeVersion(1, 1000): true, ids.MakeVersion(2, 1): false} {
		if got := w.ring.Open(1, 1, v, &wire.Tag{}, slices.Clone(content)); got != want {
			t.Errorf("a plain block of version %v is taken: %v", v, got)
		}
	}
}
