package sim

import (
	"slices"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/status"
)

// faultyDisk is a crashable disk whose operations take time and may fail. Writes, syncs, discards
// and reads each have their own queue, as in chunk/disk.File.
type faultyDisk struct {
	w    *world
	node *node
	mem  *disk.Mem
	life int  // generation of the owning process; completions for an earlier one are dropped
	now  bool // operations complete at once (during open and close)

	lanes     [disk.Allocate + 1]time.Duration // busy until
	pending   []*disk.Op                       // submitted and not completed, in order; bounded by the store
	hungUntil time.Duration
	slow      time.Duration // added latency per operation
	immediate bool          // reads are served from memory
	dead      bool          // every operation fails with EIO
	failNext  bool          // the next write or sync fails with EIO
	failFor   time.Duration // delay from that failure to the restart of the process
	rot       Kind          // corruption to apply to the next write, or ""
	sick      sickness
	grown     bool // the store sees all of mem
	inspected bool // a checker is waiting, so reads of the index complete at once
}

var (
	_ disk.Disk      = (*faultyDisk)(nil)
	_ disk.Immediate = (*faultyDisk)(nil)
)

// Size implements disk.Disk.
func (d *faultyDisk) Size() int64 {
	if d.grown {
		return d.mem.Size()
	}
	return d.mem.Size() - growthBytes
}

// Close implements disk.Disk.
func (d *faultyDisk) Close() error { return nil }

// ReadNow implements disk.Immediate.
func (d *faultyDisk) ReadNow(b []byte, off int64) bool {
	cached := d.immediate && (d.hungUntil <= d.w.now || d.suffers(hangUncached)) && d.slow+d.delay(disk.Read) == 0
	return (d.now || cached) && !d.dead && !d.misreads(off, int64(len(b))) && d.mem.ReadNow(b, off)
}

// Submit implements disk.Disk. A sync takes effect either on submission or on completion, so it may
// or may not cover writes in between.
func (d *faultyDisk) Submit(op *disk.Op) {
	if d.now {
		op.Done(d.apply(op))
		return
	}
	if d.readsIndex(op) {
		if d.inspected {
			op.Done(d.direct(op))
			return
		}
		d.countFetch()
	}
	if op.Kind == disk.Sync && d.w.chance(2) && !d.failNext {
		d.apply(&disk.Op{Kind: disk.Sync})
	}
	if op.Kind == disk.Read {
		op = distinct(op)
	}
	d.pending = append(d.pending, op)
	lane := &d.lanes[op.Kind]
	if op.Kind == disk.Write && d.node.staging.used { // concurrent writes complete in any order
		lane = new(time.Duration)
	}
	if op.Kind == disk.Read && d.suffers(slowReads) { // slow reads overlap
		lane = new(time.Duration)
	}
	*lane = max(*lane, d.w.now, d.hungUntil) + d.latency(op.Kind)
	d.complete(op, d.life, *lane-d.w.now)
}

// distinct returns op at a new address. That is how a timer knows its operation, and stores recycle their reads.
func distinct(op *disk.Op) *disk.Op {
	own := *op
	own.Done = func(err error) {
		op.Burst = own.Burst
		op.Done(err)
	}
	return &own
}

func (d *faultyDisk) latency(k disk.Kind) time.Duration {
	lo, hi := 15*time.Microsecond, 60*time.Microsecond
	if k == disk.Sync {
		lo, hi = 100*time.Microsecond, 2*time.Millisecond
	}
	return d.w.span(lo, hi) + d.slow + d.delay(k)
}

// complete finishes op after a delay, or later if the disk hangs by then.
func (d *faultyDisk) complete(op *disk.Op, life int, in time.Duration) {
	d.w.after(in, func() {
		if d.life != life || !slices.Contains(d.pending, op) { // crashed, or drained
			return
		}
		if late := max(d.hungUntil, d.node.pausedUntil); late > d.w.now {
			d.complete(op, life, late-d.w.now+time.Microsecond)
			return
		}
		d.pending = slices.DeleteFunc(d.pending, func(o *disk.Op) bool { return o == op })
		if op.Prompt {
			d.completeBurst(op)
		} else {
			op.Done(d.finish(op))
		}
		d.node.probeCheckpoint()
	})
}

// completeBurst completes a client's read. Sometimes the other pending ones complete with it, as in one turn of an
// event loop, unless the disk is slow.
func (d *faultyDisk) completeBurst(first *disk.Op) {
	var burst disk.Burst
	pending := slices.Clone(d.pending)
	burst.Complete(first, d.finish(first))
	if d.w.now%2 == 0 && d.slow+d.delay(disk.Read) == 0 {
		for _, op := range pending {
			if i := slices.Index(d.pending, op); op.Prompt && i >= 0 {
				d.pending = slices.Delete(d.pending, i, i+1)
				d.w.reached["reads complete together"]++
				burst.Complete(op, d.finish(op))
			}
		}
	}
	burst.End()
}

// finish applies op, or injects a pending error or corruption.
func (d *faultyDisk) finish(op *disk.Op) error {
	if d.dead {
		return status.Errorf(status.IO, "the disk failed: %w", syscall.EIO)
	}
	if d.failNext && (op.Kind == disk.Write || op.Kind == disk.Sync) {
		d.failNext = false
		if op.Kind == disk.Sync { // the store's next process finds these pages clean and readable
			d.mem.FailWriteback(uint64(d.w.now), int(d.w.now%2)*50)
		}
		d.node.failedUntil = d.w.now + d.failFor + time.Millisecond
		d.w.faults.failedUntil = max(d.w.faults.failedUntil, d.node.failedUntil)
		d.w.after(d.failFor, func() { d.w.faults.replace(d.node) })
		d.w.note(d.node.name, "disk error", func() string { return "a write or sync fails" })
		return status.Errorf(status.IO, "the disk failed: %w", syscall.EIO)
	}
	if op.Kind == disk.Write && d.rot != "" {
		kind := d.rot
		d.rot = ""
		return d.rotten(op, kind)
	}
	return d.apply(op)
}

// rotten acknowledges a write but drops or misdirects it.
func (d *faultyDisk) rotten(op *disk.Op, kind Kind) error {
	d.node.rots = true
	d.w.note(d.node.name, string(kind), func() string { return "a write is acknowledged but dropped or misdirected" }, uint64(op.Off))
	if kind == LostWrite {
		return nil
	}
	wrong := *op
	blocks := d.Size() / 4096
	wrong.Off = min((int64(d.w.rng.Int64N(blocks-16))+16)*4096, d.Size()-length(op))
	return d.apply(&wrong)
}

func length(op *disk.Op) int64 {
	n := op.Len
	for _, b := range op.Bufs {
		n += int64(len(b))
	}
	return n
}

// direct performs op on the underlying memory disk, without any fault.
func (d *faultyDisk) direct(op *disk.Op) (err error) {
	o := *op
	o.Done = func(e error) { err = e }
	d.mem.Submit(&o)
	return err
}

// apply performs op as the disk's sickness allows.
func (d *faultyDisk) apply(op *disk.Op) error {
	if op.Kind == disk.Discard && d.sick.ignoresDiscards {
		d.w.reached["discard ignored"]++
		return nil
	}
	err := d.direct(op)
	if err == nil && op.Kind == disk.Read && d.misreads(op.Off, length(op)) {
		return d.misread(op)
	}
	return err
}

// drain completes all pending operations at once.
func (d *faultyDisk) drain() {
	d.now = true
	for len(d.pending) > 0 {
		op := d.pending[0]
		d.pending = d.pending[1:]
		op.Done(d.finish(op))
	}
	d.now = false
}

// crash kills the process that uses the disk. Each pending operation takes effect fully, partly or
// not at all. keep is the percentage of unsynced sectors that survive the power loss; 100 means
// that only the process dies.
func (d *faultyDisk) crash(keep int) {
	for _, op := range d.pending {
		switch {
		case op.Kind == disk.Read || d.w.chance(3):
		case op.Kind == disk.Write && d.w.chance(2):
			d.tear(op)
		default:
			// An error here comes from the memory disk itself, and no process is left to receive
			// it.
			if err := d.apply(op); err != nil {
				d.w.violate("sim", "cannot apply a pending disk operation at %d: %v", op.Off, err)
			}
		}
	}
	d.pending, d.lanes, d.failNext, d.rot = nil, [disk.Allocate + 1]time.Duration{}, false, ""
	d.life++
	if keep < 100 {
		d.mem.PowerLoss(d.w.rng.Uint64(), keep)
	}
}

// tear applies only the first sectors of a write.
func (d *faultyDisk) tear(op *disk.Op) {
	left := d.w.rng.Int64N(length(op)/disk.SectorBytes+1) * disk.SectorBytes
	part := &disk.Op{Kind: disk.Write, Off: op.Off}
	for _, b := range op.Bufs {
		n := min(left, int64(len(b)))
		part.Bufs = append(part.Bufs, b[:n])
		left -= n
	}
	if err := d.apply(part); err != nil {
		d.w.violate("sim", "cannot apply a torn disk write at %d: %v", op.Off, err)
	}
}
