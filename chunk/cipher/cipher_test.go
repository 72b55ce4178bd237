package cipher

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

var keys = map[uint32][]byte{1: bytes.Repeat([]byte{1}, KeyBytes), 2: bytes.Repeat([]byte{2}, KeyBytes)}

func ring(t testing.TB, rows ...Row) *Ring {
	t.Helper()
	r, err := NewRing(5, &Header{Rows: rows, PlainBelow: ids.MakeVersion(1, 100)}, keys)
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// seal encrypts consecutive blocks of a chunk. It returns false if the version's writer has no row.
func (r *Ring) seal(dst []byte, tags []wire.Tag, c ids.ChunkID, first ids.Block, v ids.Version, data []byte) bool {
	var s Sealer
	if !r.Sealer(&s, v) {
		return false
	}
	s.Seal(dst, tags, c, first, data)
	return true
}

// A block decrypts only with the chunk, position, version and key that it was written with.
func TestRingAuthenticatesBlockPosition(t *testing.T) {
	rows := []Row{{From: ids.MakeVersion(2, 0), Key: 1, Salt: [32]byte{1}}, {From: ids.MakeVersion(2, 50), Key: 2, Salt: [32]byte{2}}, {From: ids.MakeVersion(9, 0), Key: 2, Salt: [32]byte{3}}}
	r := ring(t, rows[2], rows[0], rows[1])
	data := make([]byte, 3*ids.BlockSize)
	for i := range data {
		data[i] = byte(i / 7)
	}
	for _, v := range []ids.Version{ids.MakeVersion(2, 0), ids.MakeVersion(2, 49), ids.MakeVersion(2, 50), ids.MakeVersion(2, 1<<39), ids.MakeVersion(9, 1)} {
		sealed, tags := make([]byte, SealedBytes(3)), make([]wire.Tag, 3)
		if !r.seal(sealed, tags, 7, 20, v, data) {
			t.Fatalf("%v has no writer", v)
		}
		again := ring(t, rows...)
		open := func(r *Ring, c ids.ChunkID, i int, at ids.Block, v ids.Version) bool {
			b := bytes.Clone(sealed[i*ids.BlockSize : (i+1)*ids.BlockSize])
			return r.Open(c, at, v, &tags[i], b) && bytes.Equal(b, data[i*ids.BlockSize:(i+1)*ids.BlockSize])
		}
		for i := range 3 {
			at := 20 + ids.Block(i)
			if !open(again, 7, i, at, v) {
				t.Errorf("block %d of %v does not open", i, v)
			}
			other := ring(t, Row{From: ids.MakeVersion(v.Epoch(), 0), Key: 1, Salt: [32]byte{9}})
			if open(again, 8, i, at, v) || open(again, 7, i, at+1, v) || open(again, 7, i, at, v+1) || open(other, 7, i, at, v) {
				t.Errorf("block %d of %v opens as another one", i, v)
			}
		}
	}
	for _, v := range []ids.Version{ids.MakeVersion(1, 5), ids.MakeVersion(3, 1), ids.MakeVersion(10, 0)} {
		if r.seal(make([]byte, SealedBytes(1)), make([]wire.Tag, 1), 7, 0, v, data) {
			t.Errorf("%v is of nobody, and something is sealed at it", v)
		}
	}
	if plain := data[:ids.BlockSize]; !r.Open(7, 0, ids.MakeVersion(1, 99), &wire.Tag{}, plain) || r.Open(7, 0, ids.MakeVersion(1, 100), &wire.Tag{}, plain) {
		t.Error("plain blocks are taken up to the version at which the volume was encrypted, and no further")
	}
}

func TestRingRejectsSecondWriterOfEpoch(t *testing.T) {
	r := ring(t, Row{From: ids.MakeVersion(2, 0), Key: 1})
	if err := r.Add(Row{From: ids.MakeVersion(2, 0), Key: 1, Salt: [32]byte{1}}); status.Of(err) != status.Fenced {
		t.Errorf("a second writer of an epoch: %v", err)
	}
	if err := r.Add(Row{From: ids.MakeVersion(3, 0), Key: 3}); status.Of(err) != status.Corrupt {
		t.Errorf("a writer with a key that is not there: %v", err)
	}
}

// Encrypting and decrypting a block does not allocate.
func TestRingDoesNotAllocate(t *testing.T) {
	r, v := ring(t, Row{From: ids.MakeVersion(2, 0), Key: 1}), ids.MakeVersion(2, 1)
	data, sealed, tags := make([]byte, ids.BlockSize), make([]byte, SealedBytes(1)), make([]wire.Tag, 1)
	var s Sealer
	if n := testing.AllocsPerRun(100, func() {
		r.Sealer(&s, v)
		s.Seal(sealed, tags, 7, 0, data)
		r.Open(7, 0, v, &tags[0], sealed[:ids.BlockSize])
	}); n > 0 {
		t.Errorf("%v allocations", n)
	}
}
