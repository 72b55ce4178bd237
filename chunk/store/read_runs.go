// This file turns the runs of a read into disk operations.
//
// Blocks that were written one after another, but in separate batches, have headers between them. One disk read for
// several such runs and a copy cost less than a disk read for each.

package store

import (
	"cmp"
	"iter"
	"slices"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/internal/buffers"
	"github.com/cairnstore/cairn/proto/wire"
)

// Limits of a disk read for several runs.
const (
	maxGapBytes       = 2 * blockBytes // between two runs
	maxSpanBytes      = 64 << 10
	maxCompressedSpan = 1 << 20
)

// diskRun is a part of a read that is contiguous on disk: uncompressed blocks, or one that is compressed.
type diskRun struct {
	off   int64
	b     []byte
	seg   *segment
	first int // its first entry
}

func (u diskRun) end() int64 { return u.off + int64(len(u.b)) }

func (u diskRun) compressed() bool { return len(u.b) < blockBytes }

// appendRuns appends the runs for b, a run of eachRun from entry i on. A compressed block is read into the start of its
// part of b.
func (s *Store) appendRuns(runs []diskRun, ents []entry, at places, i int, b []byte) []diskRun {
	g := s.segOf(ents[i].loc)
	if !isCompressed(ents[i].loc) {
		return append(runs, diskRun{offset(ents[i].loc), b, g, i})
	}
	for ; len(b) > 0; i, b = i+1, b[blockBytes:] {
		runs = append(runs, diskRun{offset(s.base(g)) + int64(at[i].offset()), b[:at[i].size()], g, i})
	}
	return runs
}

// span is the runs of one disk read, in ascending order.
type span []diskRun

// spans groups runs into disk reads. Compressed blocks that follow each other always share one. With nearby, so do
// runs with a short gap.
func spans(runs []diskRun, nearby bool) iter.Seq[span] {
	return func(yield func(span) bool) {
		if nearby || slices.ContainsFunc(runs, diskRun.compressed) {
			slices.SortFunc(runs, func(a, b diskRun) int { return cmp.Compare(a.off, b.off) })
		}
		for n := 1; len(runs) > 0; runs, n = runs[n:], 1 {
			for n < len(runs) && span(runs[:n]).takes(runs[n], nearby) {
				n++
			}
			if !yield(runs[:n]) {
				return
			}
		}
	}
}

func (p span) takes(u diskRun, nearby bool) bool {
	last := p[len(p)-1]
	nearby = nearby && !u.seg.badSpan.Load() && u.off-last.end() <= maxGapBytes
	switch {
	case u.seg != last.seg:
		return false
	case u.compressed() && last.compressed(): // they are copied anyway
		return u.off == last.end() || nearby && u.end()-p[0].off <= maxCompressedSpan
	}
	return nearby && u.end()-p[0].off <= maxSpanBytes
}

// whole returns the read for the span: that of its only run if this is aligned, or else one into a new buffer.
func (p span) whole() diskRun {
	if len(p) == 1 && !p[0].compressed() {
		return p[0]
	}
	off, size := blob{p[0].off, uint32(p[len(p)-1].end() - p[0].off)}.aligned()
	return diskRun{off: off, b: buffers.Get(size)}
}

// spread completes the runs from a result of whole that has been read.
func (p span) spread(whole diskRun) {
	if whole.seg != nil {
		return
	}
	for _, u := range p {
		copy(u.b, whole.b[u.off-whole.off:])
	}
	buffers.Put(whole.b)
}

// readRuns reads runs from the disk. Buffered reads have the kernel's readahead, and checks of the disk must read
// only their own blocks, so neither are combined.
func (r *read) readRuns(runs []diskRun, direct bool) {
	if len(runs) == 1 && !runs[0].compressed() {
		r.submit([]*disk.Op{r.runOp(r.run, runs[0], direct)})
		return
	}
	ops := make([]*disk.Op, 0, len(r.few))
	for p := range spans(slices.Clone(runs), direct && r.flags&wire.FlagDirect == 0) {
		ops = append(ops, r.spanOp(p, direct))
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
	op.Op = disk.Op{Kind: disk.Read, Direct: direct, Prompt: r.flags&wire.FlagDirect == 0 && !r.decodesMany(), Off: u.off, Bufs: op.bufs[:]}
	if op.bufs[0], op.Done = u.b, done; done == nil {
		op.Done = func(err error) { r.gotRun(op.Burst, err) }
	}
	return &op.Op
}

// spanOp returns the read of a span. If it fails, its runs are read without the gaps, where the bad sector may lie.
func (r *read) spanOp(p span, direct bool) *disk.Op {
	whole := p.whole()
	op := r.runOp(new(runRead), whole, direct)
	op.Done = func(err error) {
		if err == nil {
			p.spread(whole)
		} else if parts := slices.Collect(spans(p, false)); len(parts) > 1 {
			p[0].seg.badSpan.Store(true)
			r.left.Add(int32(len(parts) - 1))
			for _, part := range parts {
				r.c.s.disk.Submit(r.spanOp(part, direct))
			}
			return
		}
		r.gotRun(op.Burst, err)
	}
	return op
}
