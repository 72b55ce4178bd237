package admintest

import (
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/nbd"
)

// PieceDevice has data in some pieces, and holes elsewhere.
type PieceDevice struct {
	Bytes  uint64
	Pieces map[int64][]byte
	Reads  *atomic.Int64
	Err    error
}

func (d PieceDevice) Size() uint64 { return d.Bytes }

func (d PieceDevice) ReadAt(p []byte, off int64) (int, error) {
	d.Reads.Add(1)
	clear(p)
	copy(p, d.Pieces[off/copier.Piece])
	return len(p), d.Err
}

func (d PieceDevice) Extents(off, n uint64) (out []nbd.Extent) {
	for at := off; at < off+n; at += copier.Piece {
		e := nbd.Extent{Len: copier.Piece, State: nbd.StateZero}
		if d.Pieces[int64(at/copier.Piece)] != nil {
			e.State = 0
		}
		out = append(out, e)
	}
	return out
}
