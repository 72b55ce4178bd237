// This file bounds what a volume has in flight to its stores, however much its clients submit. A read or a
// job that does not fit waits here, where it takes no memory beyond the client's own buffer.
//
// A job waits without a version, as it does for space, so later writes to its blocks stay behind it.

package volume

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// lane is a kind of request with a window of its own. Reads and trims go on while writes wait for space,
// and a preallocation is a short queue ahead of other writes.
type lane uint8

const (
	laneWrite lane = iota
	laneAllocate
	laneZero
	laneRead
	lanes
)

// The windows, in bytes. A request costs at least one block, so they also bound the number of requests.
const (
	WriteWindow    = 32 << 20
	AllocateWindow = 4 << 20
	ZeroWindow     = 1024 * ids.BlockSize
	ReadWindow     = 64 << 20
	// ReplicaWindow bounds the jobs that one replica has not answered. Only a joiner or the target of a move
	// can reach it, because a job leaves its lane without their answer.
	ReplicaWindow = 48 << 20
)

var laneBytes = [lanes]int{WriteWindow, AllocateWindow, ZeroWindow, ReadWindow}

// window is the state of the lanes. Its queues are bounded by the operations in flight.
type window struct {
	// used is the cost of the reads that have started, and of the jobs that are in flight or in a space
	// check. Only the encryption header, or one request alone, exceeds laneBytes.
	used   [lanes]int
	jobs   [laneRead][]*job
	reads  opQueue
	queued int // in jobs and reads together
}

func (w *window) fits(l lane, cost int) bool {
	return w.used[l] == 0 || w.used[l]+cost <= laneBytes[l]
}

// hasTurn reports whether a job may be sent now. If not, it is issued later.
func (e *Engine) hasTurn(j *job) bool {
	j.lane, j.cost = laneWrite, int(j.count)*ids.BlockSize
	if j.zero() {
		j.lane, j.cost = laneZero, ids.BlockSize
	} else if j.op.Allocate {
		j.lane = laneAllocate
	}
	queue := &e.window.jobs[j.lane]
	if j.op.Header || (len(*queue) == 0 || j.queued || j.placed) && e.jobFits(j) {
		return true
	}
	j.queued, *queue = true, append(*queue, j)
	e.window.queued++
	return false
}

func (e *Engine) jobFits(j *job) bool {
	for _, r := range j.c.replicas {
		if !r.hasRoom(j) {
			return false
		}
	}
	return e.window.fits(j.lane, j.cost)
}

func (r *replica) hasRoom(j *job) bool { return r.writing+j.cost <= ReplicaWindow || !r.writable() }

// lateWindow is lateness for a replica whose full window holds up a lane. One that is only somewhat slower than the
// others gets reportWaitAfter for its window, so that it can catch up with a busy volume.
func (e *Engine) lateWindow(r *replica) time.Duration {
	for _, queue := range e.window.jobs {
		if len(queue) > 0 && !r.hasRoom(queue[0]) && slices.Contains(queue[0].c.replicas, r) {
			return e.oldestRequest(r) - max(reportWaitAfter, e.patience(r))
		}
	}
	return 0
}

// readCost returns about the size of a read's replies. Those without data have an entry for each block.
func readCost(op *Op) int {
	return max(len(op.Data), int(min(op.Len/64, 1<<20)), ids.BlockSize)
}

// readHasTurn reports whether a read may start now. If not, it is started later.
func (e *Engine) readHasTurn(op *Op) bool {
	w, cost := &e.window, readCost(op)
	if !op.Header && (w.reads.head != nil || !w.fits(laneRead, cost)) {
		w.reads.push(op)
		w.queued++
		return false
	}
	op.cost = cost
	w.used[laneRead] += cost
	return true
}

// stepWindow starts the waiting jobs and reads that fit now, in order.
func (e *Engine) stepWindow() {
	w := &e.window
	for l := range w.jobs {
		for len(w.jobs[l]) > 0 && e.state != Ended && e.jobFits(w.jobs[l][0]) {
			j := w.jobs[l][0]
			w.jobs[l][0], w.jobs[l] = nil, w.jobs[l][1:]
			w.queued--
			e.issue(j)
		}
	}
	for w.reads.head != nil && e.state != Ended && w.fits(laneRead, readCost(w.reads.head)) {
		op := w.reads.pop()
		op.cost = readCost(op)
		w.queued--
		w.used[laneRead] += op.cost
		e.startPieces(op)
	}
}
