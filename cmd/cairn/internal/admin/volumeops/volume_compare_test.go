package volumeops

import (
	"bytes"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
)

func TestCompareDevices(t *testing.T) {
	const size = 100 * ImagePiece
	type pieces = map[int64][]byte
	ones, broken := bytes.Repeat([]byte{1}, 10), errors.New("unreadable")
	for name, c := range map[string]struct {
		a, b    pieces
		bSize   uint64
		from    int64
		err     error
		differs string
		reads   int64
	}{
		"equal":                     {a: pieces{3: ones, 99: ones}, b: pieces{3: ones, 99: ones}, reads: 4},
		"zeros equal a hole":        {a: pieces{3: {0}, 50: ones}, b: pieces{7: {0}, 50: ones}, reads: 6},
		"one byte":                  {a: pieces{3: ones}, b: pieces{3: ones[:9]}, differs: fmt.Sprintf("byte %d is not the same", 3*ImagePiece+9)},
		"data only in the first":    {a: pieces{0: ones, 40: ones, 90: ones}, b: pieces{0: ones, 90: ones}, differs: fmt.Sprintf("byte %d is not the same", 40*ImagePiece)},
		"data only in the second":   {a: pieces{0: ones}, b: pieces{0: ones, 99: ones}, differs: fmt.Sprintf("byte %d is not the same", 99*ImagePiece)},
		"sizes":                     {bSize: size + 4096, differs: fmt.Sprintf("it has %d bytes instead of %d", size, size+4096)},
		"resumed":                   {a: pieces{3: ones, 9: ones}, b: pieces{9: ones}, from: 4 * ImagePiece, reads: 2},
		"an error is no difference": {a: pieces{3: ones}, err: broken},
	} {
		t.Run(name, func(t *testing.T) {
			var reads atomic.Int64
			var cursor int64
			a, b := admintest.PieceDevice{Bytes: size, Pieces: c.a, Reads: &reads, Err: nil}, admintest.PieceDevice{Bytes: max(size, c.bSize), Pieces: c.b, Reads: &reads, Err: c.err}
			differs, err := CompareDevices(t.Context(), a, b, c.from, HiddenProgress{}, func(at int64) error { cursor = at; return nil })
			if !errors.Is(err, c.err) || (differs != nil) != (c.differs != "") || differs != nil && differs.Error() != c.differs {
				t.Fatalf("differs: %v, error: %v; want %q, %v", differs, err, c.differs, c.err)
			}
			if equal := differs == nil && err == nil; equal != (cursor == size) || equal && reads.Load() != c.reads {
				t.Errorf("cursor %d after %d reads; want %d reads", cursor, reads.Load(), c.reads)
			}
		})
	}
}
