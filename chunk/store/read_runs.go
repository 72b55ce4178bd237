// This file turns the runs of a read into disk operations.
//
// Blocks that were written one after another, but in separate batches, have headers between them. One disk read for
// several such runs and a copy cost less than a disk read for each.

package store

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/wire"
)

// Limits of a disk read for several runs.
const (
	maxGapBytes  = 2 * blockBytes // between two runs
	maxSpanBytes = 64 << 10
)

// diskRun is a part of a read that is contiguous on disk.
type diskRun struct {
	off int64
	b   []byte
	seg *segment
}

func (u diskRun) end() int64 { return u.off + int64(len(u.b)) }

// readRuns reads runs from the disk. Buffered reads have the kernel's readahead, and checks of the disk must read
// only their own blocks, so neither are combined.
func (r *read) readRuns(runs []diskRun, direct bool) {
	if len(runs) == 1 {
		r.submit([]*disk.Op{r.runOp(r.run, runs[0], direct)})
		return
	}
	combine := direct && r.flags&wire.FlagDirect == 0
	if combine {
		slices.SortFunc(runs, func(a, b diskRun) int { return cmp.Compare(a.off, b.off) })
	}
	ops := make([]*disk.Op, 0, len(r.few))
	for len(runs) > 0 {
		n := 1
		for combine && n < len(runs) && !runs[0].seg.badSpan.Load() && runs[n].seg == runs[0].seg &&
			runs[n].off-runs[n-1].end() <= maxGapBytes && runs[n].end()-runs[0].off <= maxSpanBytes {
			n++
		}
		if n == 1 {
			ops = append(ops, r.runOp(new(runRead), runs[0], direct))
		} else {
			ops = append(ops, r.spanOp(slices.Clone(runs[:n])))
		}
		runs = runs[n:]
	}
	r.submit(ops)
}

// runRead is an operation with room for its one buffer.
type runRead struct {
	disk.Op
	bufs [1][]byte
}

// runOp makes op the read of one run. It is new, or else r.run.
func (r *read) runOp(op *runRead, u diskRun, direct bool) *disk.Op {
	done := op.Done
	op.Op = disk.Op{Kind: disk.Read, Direct: direct, Prompt: r.flags&wire.FlagDirect == 0, Off: u.off, Bufs: op.bufs[:]}
	if op.bufs[0], op.Done = u.b, done; done == nil {
		op.Done = func(err error) { r.gotRun(op.Burst, err) }
	}
	return &op.Op
}

// spanOp returns one read for nearby runs, in ascending order. If it fails, they are read separately, because the
// bad sector may lie between them.
func (r *read) spanOp(runs []diskRun) *disk.Op {
	from := runs[0].off
	span := buffers.Get(int(runs[len(runs)-1].end() - from))
	op := r.runOp(new(runRead), diskRun{off: from, b: span}, true)
	op.Done = func(err error) {
		if err != nil {
			runs[0].seg.badSpan.Store(true)
			r.left.Add(int32(len(runs) - 1))
			for _, u := range runs {
				r.c.s.disk.Submit(r.runOp(new(runRead), u, true))
			}
			return
		}
		for _, u := range runs {
			copy(u.b, span[u.off-from:])
		}
		buffers.Put(span)
		r.gotRun(op.Burst, nil)
	}
	return op
}
