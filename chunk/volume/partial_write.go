// This file implements read-modify-write, for writes that cover parts of blocks and for jobs that copy
// or re-encrypt blocks.
//
// An issued write never fails, so a later one can take a shared block from it instead of waiting for
// the replicas. If only the later write survives a crash, the earlier one has taken effect in that
// block, as an unacknowledged write may.

package volume

import (
	"bytes"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// rewrites reports whether the job reads all its blocks, and writes back what it finds.
func (j *job) rewrites() bool { return j.op.Kind == OpCopy || j.op.Kind == OpRenew }

// waitsFor reports whether j cannot begin because of an earlier job with the same blocks.
func (j *job) waitsFor(o *job) bool { return j.rewrites() || o.version == 0 }

// releaseWaiters begins the jobs that have waited only for j to be issued.
func (e *Engine) releaseWaiters(j *job) {
	var ready []*job
	j.waiters = slices.DeleteFunc(j.waiters, func(w waiter) bool {
		if w.job == nil || w.job.waitsFor(j) {
			return false
		}
		if w.job.after--; w.job.after == 0 {
			ready = append(ready, w.job)
		}
		return true
	})
	for _, o := range ready {
		if e.state != Ended {
			e.begin(o)
		}
	}
}

// prepareMerge finds the partly covered blocks of a new job. Those that no earlier job touches are read
// at once, because later jobs wait for this one.
func (e *Engine) prepareMerge(j *job) {
	if j.edges = 1; j.rewrites() { // merge releases that one
		return
	}
	j.merged = make([]byte, int(j.count)*ids.BlockSize)
	edge := func(b ids.Block) {
		if slices.ContainsFunc(j.c.jobs, func(o *job) bool { return o != j && o.overlaps(b, 1) }) {
			j.shared = append(j.shared, b)
		} else {
			e.readEdge(j, b, 1)
		}
	}
	if j.piece.off%ids.BlockSize != 0 || j.count == 1 {
		edge(j.first)
	}
	if (j.piece.off+j.piece.n)%ids.BlockSize != 0 && j.count > 1 {
		edge(j.first + ids.Block(j.count) - 1)
	}
}

// merge gets the remaining blocks of a job that waits for no other.
func (e *Engine) merge(j *job) {
	if j.rewrites() {
		j.merged = make([]byte, int(j.count)*ids.BlockSize)
		e.readEdge(j, j.first, j.count)
	}
	for ; len(j.shared) > 0; j.shared = j.shared[1:] {
		switch b, o := j.shared[0], j.c.newestWrite(j.shared[0]); {
		case o == nil:
			e.readEdge(j, b, 1)
		case o.overtaken: // only the replicas know the block's newest state, once they all have o
			o.waiters = append(o.waiters, waiter{job: j})
			j.after++
			return
		case !o.zero():
			copy(j.merged[int(b-j.first)*ids.BlockSize:], o.payload.plain[int(b-o.first)*ids.BlockSize:][:ids.BlockSize])
		}
	}
	e.edgeDone(j)
}

// newestWrite returns the issued job with the highest version for a block, or nil.
func (c *chunk) newestWrite(b ids.Block) (newest *job) {
	for _, o := range c.jobs {
		if o.version != 0 && o.overlaps(b, 1) && (newest == nil || o.version > newest.version) {
			newest = o
		}
	}
	return newest
}

// noteOvertaken marks the older writes to the blocks of a job that has completed.
func (j *job) noteOvertaken() {
	for _, o := range j.c.jobs {
		if o.version != 0 && o.version < j.version && o.overlaps(j.first, j.count) {
			o.overtaken = true
		}
	}
}

func (e *Engine) readEdge(j *job, first ids.Block, count uint32) {
	j.edges++
	rd := e.newRead()
	rd.op, rd.c, rd.first, rd.count, rd.job, rd.piece = j.op, j.c, first, count, j, j.piece
	e.sendRead(rd)
}

// edgeRead handles the result of readEdge.
func (e *Engine) edgeRead(rd *read, data []byte, k status.Kind) {
	j := rd.job
	if k == status.OK {
		copy(j.merged[uint64(rd.first-j.first)*ids.BlockSize:], data)
	} else if j.op.failed == status.OK {
		j.op.failed = k
	}
	j.inherited = rd.shown
	e.edgeDone(j)
}

func allZero(b []byte) bool { return b[0] == 0 && bytes.Equal(b[1:], b[:len(b)-1]) }

// edgeDone issues the job once it has all its blocks.
func (e *Engine) edgeDone(j *job) {
	if j.edges--; j.edges > 0 {
		return
	}
	if j.op.failed != status.OK { // nothing was sent, so the job can safely fail
		e.finish(j, j.op.failed)
		return
	}
	if j.op.Kind == OpCopy {
		if j.inherited && !allZero(j.merged) { // zeros need no copy: without the origin, a hole reads the same
			e.issue(j)
		} else {
			e.finish(j, status.OK)
		}
		return
	}
	at := j.piece.off % (uint64(e.perChunk) * ids.BlockSize) % ids.BlockSize
	if j.op.Kind == OpRenew {
		if allZero(j.merged) { // trimmed since it was listed
			j.merged = nil
		}
	} else if j.op.Kind == OpWrite {
		copy(j.merged[at:], j.piece.data())
	} else {
		clear(j.merged[at : at+j.piece.n])
		if allZero(j.merged) { // a zeroing takes no space
			j.merged = nil
		}
	}
	e.issue(j)
}
