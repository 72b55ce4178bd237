package volume

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// keyWorld models the header of a world's encrypted volume as it is after any crash: one row for
// each epoch that has attached it.
type keyWorld struct {
	header cipher.Header
	held   bool         // the keys are withheld
	look   *cipher.Ring // the test's own ring, to decrypt what stores hold
}

var testKeys = map[uint32][]byte{1: bytes.Repeat([]byte{7}, cipher.KeyBytes)}

func (w *world) encrypt() { w.vol.WrappedBy, w.crypt = "test", &keyWorld{} }

// unlock delivers a new engine's keys at some later point.
func (w *world) unlock() {
	if w.crypt == nil {
		return
	}
	row := cipher.Row{From: ids.MakeVersion(ids.Epoch(w.vol.Epoch), 0), Key: 1}
	binary.LittleEndian.PutUint64(row.Salt[:], w.rng.Uint64())
	w.crypt.header.Rows = append(w.crypt.header.Rows, row)
	w.crypt.look = w.ring()
	if !w.crypt.held {
		w.toEngine(w.bringKeys)
	}
}

func (w *world) bringKeys() { w.step(&Keys{Own: w.ring()}) }

func (w *world) ring() *cipher.Ring {
	r, err := cipher.NewRing(ids.VolumeID(w.vol.Id), &w.crypt.header, testKeys)
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// value returns the first byte of a stored block's plaintext.
func (w *world) value(b memBlock) byte {
	if w.crypt == nil {
		return b.data[0]
	}
	data := bytes.Clone(b.data)
	if !w.crypt.look.Open(b.en.Chunk, b.en.Block, b.en.Version, &b.en.Tag, data) {
		w.fail("a store has a block that its writer cannot have encrypted: %+v", b.en)
	}
	return data[0]
}

// Clients wait until the keys arrive. The volume then behaves like any other, and no store ever
// holds plaintext.
func TestEncryptionClientsWaitForKeys(t *testing.T) {
	w := newWorld(t, 1)
	w.encrypt()
	w.crypt.held = true
	w.attach()
	w.write(3, 9)
	read := w.read(5)
	w.settleFor(3 * w.e.cfg.Stall)
	if w.e.State() != Attaching || w.e.state != Serving || w.idle() || w.done[read] == nil {
		t.Fatalf("without keys it is %v (%v), and idle: %v", w.e.State(), w.e.state, w.idle())
	}
	w.step(&Locked{Why: "the service is away"})
	if in := w.e.Info(); in.Why != "the service is away" {
		t.Errorf("it says %q", in.Why)
	}
	w.bringKeys()
	w.until("written", w.idle)
	w.readAll()
	w.until("read", w.idle)
	for i, s := range w.stores {
		b := s.blocks[w.key(3)]
		if b.en.Tag == (wire.Tag{}) || bytes.Equal(b.data, bytes.Repeat([]byte{9}, ids.BlockSize)) {
			t.Errorf("store %d has it in clear: %+v", i, b.en)
		}
	}
}

// A volume that is waiting for keys can be detached.
func TestDetachWithoutKeys(t *testing.T) {
	w := newWorld(t, 2)
	w.encrypt()
	w.crypt.held = true
	w.attach()
	got := status.OK
	w.do(&Op{Kind: OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}, func(k status.Kind) { got = k })
	w.until("served", func() bool { return w.e.state == Serving })
	w.step(&Detach{})
	if w.e.State() != Ended || got != status.Shutdown {
		t.Errorf("it is %v, and its client heard %v", w.e.State(), got)
	}
}

// A block with a valid checksum but a wrong tag is read from another replica, and is an error if
// there is none. Clients never read data that the writer did not write.
func TestEncryptionRejectsForgedBlocks(t *testing.T) {
	w := newWorld(t, 4)
	w.encrypt()
	w.serving()
	w.write(3, 9)
	w.until("written", w.idle)
	forge := func(i int) {
		k := w.key(3)
		b := w.stores[i].blocks[k]
		b.data = bytes.Clone(b.data)
		b.data[17]++
		b.en.Sum = wire.SealedSum(1, k.chunk, k.layer, k.block, b.en.Version, b.data, b.en.Tag)
		w.stores[i].blocks[k] = b
	}
	forge(0)
	w.read(3)
	w.until("read from another copy", w.idle)
	if w.e.stats.Forged == 0 {
		t.Error("nobody counts it")
	}
	forge(0)
	forge(1)
	forge(2)
	op := &Op{Kind: OpRead, Off: 3 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
	if k := w.ends(op); k != status.IO {
		t.Errorf("a block that is forged everywhere: %v", k)
	}
	w.write(3, 10)
	w.until("written over", w.idle)
	w.read(3)
	w.until("read", w.idle)
}

// Metadata that predates a volume's encryption treats the volume as unencrypted. Clients get errors
// that explain this, never see ciphertext, and write nothing that a holder of the key would reject.
func TestEncryptionNeverReturnsCiphertext(t *testing.T) {
	for i := range 4 {
		part := uint64(i%2) * 512 // a partial block, which a write must read first
		w := newWorld(t, 5)
		w.encrypt()
		w.serving()
		w.write(3, 9)
		w.until("written", w.idle)
		w.vol.WrappedBy, w.crypt = "", nil
		w.attach()
		w.until("served", func() bool { return w.e.State() == Serving })
		for _, r := range w.e.replicas { // remote stores return tags and leave the check to the engine
			r.local = r.local && i < 2
		}
		op := &Op{Kind: OpRead, Off: 3 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
		if part > 0 {
			op = &Op{Kind: OpWrite, Off: 3 * ids.BlockSize, Len: part}
		}
		if k := w.ends(op); k != status.IO || op.Kind == OpRead && !allZero(op.Data) {
			t.Errorf("%v of it: %v", op.Kind, k)
		}
		if k := w.ends(&Op{Kind: OpWrite, Off: 3 * ids.BlockSize, Len: ids.BlockSize}); k != status.IO {
			t.Errorf("a write after that: %v", k)
		}
		if in := w.e.Info(); in.Why != WhyUnnamed {
			t.Errorf("it says %q", in.Why)
		}
	}
}

// Nor does a clone return ciphertext if metadata treats its origin as unencrypted.
func TestEncryptionNeverReturnsOriginCiphertext(t *testing.T) {
	o, c, _ := cloned(t, 6)
	for _, s := range o.stores {
		for k, b := range s.blocks {
			if b.en.Kind == wire.EntryData {
				b.en.Tag = wire.Tag{1}
				b.en.Sum = wire.SealedSum(1, k.chunk, k.layer, k.block, b.en.Version, b.data, b.en.Tag)
				s.blocks[k] = b
			}
		}
	}
	op := &Op{Kind: OpRead, Off: 3 * ids.BlockSize, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)}
	if k := c.ends(op); k != status.IO || !allZero(op.Data) || c.e.Info().Why != WhyUnnamed {
		t.Errorf("%v, and it says %q", k, c.e.Info().Why)
	}
}

// A volume gets its first key, and further keys, during writes. Every block reads correctly,
// whether it was sent before or after the change, and in the end no block uses an old key.
func TestRekeyDuringWrites(t *testing.T) {
	for seed := range uint64(60) {
		w := newWorld(t, seed)
		if seed%2 == 0 {
			w.encrypt()
		}
		w.serving()
		val := byte(0)
		for range 3 {
			for range 20 {
				val = w.someLoad(val)
				for range w.rng.IntN(30) {
					w.deliver()
				}
				if w.rng.IntN(10) == 0 {
					w.fall(w.rng.IntN(testStores))
				}
			}
			w.whole()
			val = w.someLoad(val) // some of it in flight
			if w.crypt == nil {
				w.encrypt()
				w.crypt.header.PlainBelow = w.e.Ahead()
			}
			row := cipher.Row{From: w.e.Ahead(), Key: 1, Salt: [32]byte{byte(val), 1}}
			w.crypt.header.Rows = append(w.crypt.header.Rows, row)
			w.crypt.look = w.ring()
			if !w.e.Renew(w.ring(), row.From) {
				t.Fatalf("seed %d: a new key does not count", seed)
			}
			val = w.someLoad(val)
			w.until("what was before is written", func() bool { return w.e.Oldest() >= row.From })
			op := &Op{Kind: OpRenew, Len: testHot * ids.BlockSize}
			w.do(op, w.ok("written again"))
			val = w.someLoad(val)
			w.until("written again", func() bool { return w.done[op] == nil })
			w.whole()
			for _, s := range w.stores {
				for k, b := range s.blocks {
					if b.en.Kind == wire.EntryData && b.en.Version < row.From {
						w.fail("%v has an old key: %+v", k, b.en)
					}
				}
			}
		}
		w.attach()
		w.converge()
	}
}
