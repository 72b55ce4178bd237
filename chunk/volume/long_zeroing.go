// This file performs long zeroings and trims, and all preallocations, a few parts at a time. They bring no
// data, so no client's budget limits the work that they ask for.
//
// A part is an operation of its own. It is throttled and held for a snapshot like any other, and other
// operations take their turn between two parts. Only a write to a range that an earlier operation has yet to
// reach must wait, because the client may have given that operation up and must not see it take effect later.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	partChunks  = 8 // of a zeroing or trim that writes no data
	partsAtOnce = 4 // of all operations together; beyond it, each has one
	// Other requests queue behind the parts at the stores, so there are half as many for this long after one.
	yieldFor = time.Second
)

// zeros is the data of a preallocation's parts.
var zeros [maxPieceBlock * ids.BlockSize]byte

// backlog holds the long operations, and the writes that wait for them.
type backlog struct {
	rests      []*rest // oldest first; bounded by the operations in flight
	parts      int     // unfinished
	yieldUntil time.Duration
	due        bool // a part has finished since the last step
}

// rest is the range of an operation that has not been started.
type rest struct {
	op       *Op // nil once it has left the backlog
	off, end uint64
	behind   *rest // the last one that it had to wait for
}

func (r *rest) overlaps(off, end uint64) bool { return max(r.off, off) < min(r.end, end) }

// partBytes returns the size of an operation's parts, or 0 if it is started as a whole.
func (e *Engine) partBytes(op *Op) uint64 {
	most := partChunks * uint64(e.perChunk) * ids.BlockSize
	switch {
	case op.Kind == OpZero && op.Allocate:
		return uint64(len(zeros))
	case (op.Kind == OpZero || op.Kind == OpTrim) && op.Len > most:
		return most
	}
	return 0
}

// postpone takes an operation that is long or has to wait for one that is, and reports whether it has.
func (e *Engine) postpone(op *Op) bool {
	b := &e.backlog
	if e.partBytes(op) > 0 {
		if e.outOfBounds(op) {
			e.done(op, status.Invalid)
			return true
		}
		op.parts, op.failed, op.stored, op.exposed = 1, status.OK, false, false // as in startPieces
	} else if len(b.rests) == 0 {
		return false
	} else if op.Kind == OpRead || op.Kind == OpFlush || lastOverlap(b.rests, op.Off, op.Off+op.Len) == nil {
		b.yieldUntil = e.now + yieldFor
		return false
	}
	r := &rest{op: op, off: op.Off, end: op.Off + op.Len}
	b.rests = append(b.rests, r)
	if e.proceed(r, b.rests[:len(b.rests)-1]); r.op == nil {
		b.rests = b.rests[:len(b.rests)-1]
	}
	return true
}

func lastOverlap(rests []*rest, off, end uint64) *rest {
	for _, r := range slices.Backward(rests) {
		if r.overlaps(off, end) {
			return r
		}
	}
	return nil
}

// stepBacklog starts what the finished parts have made possible.
func (e *Engine) stepBacklog() {
	for b := &e.backlog; b.due; {
		b.due = false
		for i, r := range b.rests {
			e.proceed(r, b.rests[:i])
		}
		b.rests = slices.DeleteFunc(b.rests, func(r *rest) bool { return r.op == nil })
	}
}

// proceed starts as much of an operation as the earlier ones and partsAtOnce allow.
func (e *Engine) proceed(r *rest, earlier []*rest) {
	if e.state == Ended {
		return
	}
	op, size := r.op, e.partBytes(r.op)
	if size == 0 {
		if !r.waits(earlier, r.end) {
			r.op, r.off = nil, r.end
			e.pass(op)
		}
		return
	}
	most := partsAtOnce
	if e.now < e.backlog.yieldUntil {
		most /= 2
	}
	for r.off < r.end && op.failed == status.OK {
		stop := min(r.end, r.off-r.off%size+size)
		if op.parts > 1 && e.backlog.parts >= most || r.waits(earlier, stop) {
			return
		}
		off := r.off
		r.off = stop
		if e.startPart(op, off, stop-off); e.state == Ended {
			return
		}
	}
	r.op, r.off = nil, r.end
	e.partDone(op, status.OK)
}

// waits reports whether an earlier operation has yet to start some of the range from r.off to stop.
func (r *rest) waits(earlier []*rest, stop uint64) bool {
	if r.behind == nil || !r.behind.overlaps(r.off, stop) {
		r.behind = lastOverlap(earlier, r.off, stop)
	}
	return r.behind != nil
}

func (e *Engine) startPart(whole *Op, off, n uint64) {
	part := &Op{Kind: whole.Kind, FUA: whole.FUA && n == whole.Len, Tail: whole.Tail, Off: off, Len: n, whole: whole, at: e.now}
	if whole.Kind == OpZero && whole.Allocate {
		part.Kind, part.Allocate, part.Data = OpWrite, true, zeros[:n]
	}
	whole.parts++
	e.backlog.parts++
	e.throttle.asked++
	e.pass(part)
}

// partEnded counts a finished part towards its operation. After a failure, no further part starts.
func (e *Engine) partEnded(part *Op, k status.Kind) {
	e.backlog.parts--
	e.backlog.due = true
	part.whole.stored = part.whole.stored || part.stored
	e.partDone(part.whole, k)
}
