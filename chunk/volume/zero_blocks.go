// This file finds the zeros in a write, which are stored like a trim and take no space.

package volume

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// minZeroRun is the shortest run of zeros for which a write is split. A database's log has many shorter
// ones, and a write that is split cannot commit in one round trip.
const minZeroRun = 8 * ids.BlockSize

// dropsZeros reports whether the zeros of an operation need not be stored. An encrypted volume must not
// show where they are, and a thick one was promised their space.
func (e *Engine) dropsZeros(op *Op) bool {
	return op.Kind == OpWrite && !op.Allocate && !op.Header && !e.thick && !e.crypt.on
}

// keepsZeros reports whether a piece of zeros is stored all the same. A file system soon rewrites a few blocks
// that it clears, and a full store would refuse them as new ones.
func (e *Engine) keepsZeros(c *chunk, p piece) bool {
	return p.op.Len < minZeroRun && slices.ContainsFunc(c.replicas, func(r *replica) bool { return r.space.room > e.plenty() })
}

// cutAtZeros returns the start of a write's piece: the run of zero blocks with which it begins, or else
// what precedes the first one. A run has minZeroRun bytes, or is the whole piece.
func (p piece) cutAtZeros() piece {
	data := p.data()
	for at := -p.off % ids.BlockSize; at < p.n; at += ids.BlockSize {
		start := at
		for at+ids.BlockSize <= p.n && data[at] == 0 && allZero(data[at:at+ids.BlockSize]) {
			at += ids.BlockSize
		}
		switch {
		case at-start < min(minZeroRun, p.n):
		case start == 0:
			return piece{op: p.op, off: p.off, n: at, allZero: true}
		default:
			return piece{op: p.op, off: p.off, n: start}
		}
	}
	return p
}
