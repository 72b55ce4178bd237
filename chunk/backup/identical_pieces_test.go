package backup

import (
	"bytes"
	"context"
	"errors"
	"testing"
)

// uploading is a bucket in which every upload still seems to be in progress.
type uploading struct{ *memory }

func (uploading) Has(context.Context, string) (bool, error) { return false, nil }

// Identical pieces of a chunk are read concurrently, but written and counted once.
func TestIdenticalPiecesAreWrittenOnce(t *testing.T) {
	r := &Repo{b: uploading{newMemory()}}
	data := bytes.Repeat([]byte{0x11}, 8*PieceBytes)
	x := &Index{Volume: "v", ID: "1", SizeBytes: uint64(len(data))}
	if err := errors.Join(r.Begin(t.Context(), x), r.Create(t.Context(), x, nil, Dirty{0: 0xff}, bytes.NewReader(data), func(int64) {})); err != nil {
		t.Fatal(err)
	}
	if x.Read != 8*PieceBytes || x.Written != PieceBytes {
		t.Errorf("%d bytes read and %d written", x.Read, x.Written)
	}
	names, err := r.list(t.Context(), x, 0)
	if err != nil {
		t.Fatal(err)
	}
	for p, name := range names[:8] {
		if piece, err := r.object(t.Context(), name, nil); err != nil || !bytes.Equal(piece, data[:PieceBytes]) {
			t.Errorf("piece %d has %d bytes: %v", p, len(piece), err)
		}
	}
}
