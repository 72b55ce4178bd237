package cipher

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// headers is an in-memory header, and a vault that wraps keys with XOR.
type headers struct {
	b    []byte
	lost map[uint64]bool // unreadable offsets
	away bool            // the vault is unreachable
	left int             // writes that will still succeed; -1 for all
}

func (h *headers) ReadHeader(_ int, off uint64, b []byte) error {
	for at := range h.lost {
		if at >= off && at < off+uint64(len(b)) {
			return status.New(status.IO, "no good copy")
		}
	}
	copy(b, h.b[off:])
	return nil
}

func (h *headers) WriteHeader(off uint64, b []byte) error {
	if h.left == 0 {
		return errors.New("the power went")
	}
	h.left--
	delete(h.lost, off)
	copy(h.b[off:], b)
	return nil
}

func (h *headers) Wrap(_ string, key []byte) ([]byte, error) { return h.Unwrap("", key) }

func (h *headers) Unwrap(_ string, b []byte) ([]byte, error) {
	if h.away {
		return nil, status.New(status.Timeout, "the vault does not answer")
	}
	b = bytes.Clone(b)
	for i := range b {
		b[i] ^= 0x55
	}
	return b, nil
}

func newOpener(bytes uint64) (*Opener, *headers) {
	h, r := &headers{b: make([]byte, bytes), left: -1, lost: map[uint64]bool{}}, rand.New(rand.NewPCG(1, 1))
	return &Opener{Access: h, Vault: h, Bytes: bytes, Random: func(b []byte) {
		for i := range b {
			b[i] = byte(r.Uint32())
		}
	}}, h
}

// Each epoch has its own key and can read the data of all earlier ones, wherever writers died while
// adding their rows.
func TestOwnAddsRowForEachEpoch(t *testing.T) {
	o, h := newOpener(64 << 10)
	data := bytes.Repeat([]byte{3}, ids.BlockSize)
	type written struct {
		v    ids.Version
		tag  wire.Tag
		text []byte
	}
	var all []written
	most := 14 * rowsPerBlock
	for e := ids.Epoch(1); int(e) <= most+1; e++ {
		row := o.NewRow(ids.MakeVersion(e, 0))
		h.left = int(e) % 3 // the writer dies or retries
		if _, err := o.Own(1, "k", row); err != nil && int(e) <= most {
			h.left = -1
			if at := rowAt(int(e) - 1); e%2 == 0 && !bytes.Equal(h.b[at:at+rowBytes], encodeRow(row)) { // otherwise its epoch is already taken
				row = o.NewRow(ids.MakeVersion(e, 0))
			}
		}
		h.left = -1
		r, err := o.Own(1, "k", row)
		if int(e) > most {
			if status.Of(err) != status.TooBig {
				t.Fatalf("epoch %d of a header with room for %d: %v", e, most, err)
			}
			break
		}
		if err != nil {
			t.Fatalf("epoch %d: %v", e, err)
		}
		w, tags := written{v: ids.MakeVersion(e, 7), text: make([]byte, SealedBytes(1))}, make([]wire.Tag, 1)
		if !r.seal(w.text, tags, 1, 1, w.v, data) {
			t.Fatalf("epoch %d cannot write", e)
		}
		w.tag = tags[0]
		all = append(all, w)
		if e%100 == 1 {
			for _, x := range all {
				if b := bytes.Clone(x.text[:ids.BlockSize]); !r.Open(1, 1, x.v, &x.tag, b) || !bytes.Equal(b, data) {
					t.Fatalf("epoch %d cannot read what %v is", e, x.v)
				}
			}
		}
	}
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(3, 0))); status.Of(err) != status.Fenced {
		t.Errorf("an epoch that somebody else has had: %v", err)
	}
}

// Losing one key block is tolerated. Losing both, or the vault, is an error, and an existing volume
// is never mistaken for a new one.
func TestOwnWithUnreadableHeader(t *testing.T) {
	o, h := newOpener(64 << 10)
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(1, 0))); err != nil {
		t.Fatal(err)
	}
	h.lost[0] = true
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(2, 0))); err != nil {
		t.Errorf("with one of two copies: %v", err)
	}
	before := bytes.Clone(h.b)
	h.lost[0], h.lost[ids.BlockSize] = true, true
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(3, 0))); status.Of(err) != status.IO {
		t.Errorf("without both: %v", err)
	}
	clear(h.lost)
	h.away = true
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(3, 0))); status.Of(err) != status.Timeout {
		t.Errorf("without the vault: %v", err)
	}
	if !bytes.Equal(h.b, before) {
		t.Error("the header has changed")
	}
	h.away, h.b[KeyBlocks*ids.BlockSize+20] = false, h.b[KeyBlocks*ids.BlockSize+20]+1
	h.b[len(h.b)/2+KeyBlocks*ids.BlockSize+20]++
	if _, err := o.Origin(1, 1); status.Of(err) != status.Corrupt {
		t.Errorf("with a row that is damaged in both copies: %v", err)
	}
	fresh, _ := newOpener(64 << 10)
	fresh.Plain = true
	if r, err := fresh.Origin(1, 1); err != nil || !r.Open(1, 1, ids.MakeVersion(5, 5), &wire.Tag{}, make([]byte, ids.BlockSize)) || r.Open(1, 1, 5, &wire.Tag{1}, make([]byte, ids.BlockSize)) {
		t.Errorf("an origin that was not encrypted yet has plain blocks, and no others: %v", err)
	}
}

// A copy of a cluster and its original, or two restores of one backup, reuse the same epochs and
// versions. They must still encrypt with different keys.
func TestOwnDerivesDistinctKeysInClusterCopies(t *testing.T) {
	o, h := newOpener(64 << 10)
	if _, err := o.Own(1, "k", o.NewRow(ids.MakeVersion(1, 0))); err != nil {
		t.Fatal(err)
	}
	v := ids.MakeVersion(2, 1)
	var pads [][]byte
	for i := range 2 {
		twin := &headers{b: bytes.Clone(h.b), left: -1}
		at := &Opener{Access: twin, Vault: twin, Bytes: o.Bytes, Random: o.Random}
		r, err := at.Own(1, "k", at.NewRow(ids.MakeVersion(2, 0)))
		if err != nil {
			t.Fatal(err)
		}
		data, text := bytes.Repeat([]byte{byte(i)}, ids.BlockSize), make([]byte, SealedBytes(1))
		if !r.seal(text, make([]wire.Tag, 1), 1, 1, v, data) {
			t.Fatal("it cannot write")
		}
		for k := range data {
			data[k] ^= text[k]
		}
		pads = append(pads, data)
	}
	if bytes.Equal(pads[0], pads[1]) {
		t.Error("both encrypt with the same key and nonce")
	}
}
