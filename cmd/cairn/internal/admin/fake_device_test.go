package admin

import (
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/nbd"
)

// pieceDevice has data in some pieces, and holes elsewhere.
type pieceDevice struct {
	Bytes  uint64
	pieces map[int64][]byte
	reads  *atomic.Int64
	err    error
}

func (d pieceDevice) Size() uint64 { return d.Bytes }

func (d pieceDevice) ReadAt(p []byte, off int64) (int, error) {
	d.reads.Add(1)
	clear(p)
	copy(p, d.pieces[off/copier.Piece])
	return len(p), d.err
}

func (d pieceDevice) Extents(off, n uint64) (out []nbd.Extent) {
	for at := off; at < off+n; at += copier.Piece {
		e := nbd.Extent{Len: copier.Piece, State: nbd.StateZero}
		if d.pieces[int64(at/copier.Piece)] != nil {
			e.State = 0
		}
		out = append(out, e)
	}
	return out
}
