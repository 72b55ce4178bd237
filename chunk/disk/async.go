// This file lets an event loop submit a File's direct writes, syncs and small reads, and receive their
// results.

package disk

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/fifo"
	"github.com/cairnstore/cairn/internal/loop"
)

// After a submission that took slowSubmit, the workers perform all operations for asyncPause.
const (
	slowSubmit = 20 * time.Millisecond
	asyncPause = time.Second
)

// asyncReads bounds a File's reads in the kernel, so that a hung disk leaves room in a loop's AIO context.
const asyncReads = 64

// readBatch is the number of reads in one submission. The disk starts none before the kernel has prepared them all.
const readBatch = 8

// async is the state of a File's asynchronous I/O. File.mu guards it.
type async struct {
	possible      bool       // for block devices, and files on ext4 and XFS
	writes, reads asyncQueue // apart, because a submission can block; writes includes syncs
	reading       int        // ≤ asyncReads
	mayWait       bool       // the disk does not support RWF_NOWAIT
	inFlight      int        // from offerToLoop to the end of Done; the workers outlive them
	pause         time.Time
}

// asyncQueue holds operations until a loop submits them, and receives their results.
type asyncQueue struct {
	fifo.Queue[*Op]
	d         *File
	submit    func(*loop.Loop) // File.submitAsync for this queue
	scheduled bool             // submit is queued or running
	batch     []*loop.IO       // of the running submit
	spare     []*loop.IO       // at most as many as were in flight at once
}

var _ loop.Receiver = (*asyncQueue)(nil)

func (d *File) setUpAsync() {
	d.async.possible = d.direct != nil && (d.onExt4OrXFS() || d.device && d.dropCache() == nil)
	for _, q := range []*asyncQueue{&d.async.writes, &d.async.reads} {
		q.d, q.submit = d, func(l *loop.Loop) { d.submitAsync(l, q) }
	}
}

func (a *async) paused() bool { return !a.pause.IsZero() && time.Now().Before(a.pause) }

// Asynchronous reports whether event loops can perform direct I/O on this disk.
func (d *File) Asynchronous() bool { return d.async.possible }

// suitsLoop leaves large reads to the workers, which verify them on other cores.
func (op *Op) suitsLoop() bool {
	if op.Kind == Sync {
		return true
	}
	return op.Direct && len(op.Bufs) == 1 && len(op.Bufs[0]) > 0 && op.aligned() &&
		(op.Kind == Write || op.Kind == Read && op.Prompt && len(op.Bufs[0]) <= largeBytes)
}

// offerToLoop reports whether a loop will perform op. The caller must hold d.mu.
func (d *File) offerToLoop(op *Op) bool {
	a, q := &d.async, &d.async.writes
	if op.Kind == Read {
		q = &a.reads
	} else if d.device && !d.cacheStale.Load() {
		return false
	}
	if !a.possible || !op.suitsLoop() || q.Len() >= maxQueued[laneOf[op.Kind]] || a.paused() {
		return false
	}
	if q.scheduled = q.scheduled || loop.Later(q.submit); !q.scheduled {
		return false
	}
	q.Add(op)
	a.inFlight++
	if op.Kind != Read { // reads may have to queue
		d.begin(op, op.submitted)
	}
	return true
}

// submitAsync submits the waiting operations. Only one call runs at a time for a queue, so a hung disk
// holds up a loop at most twice.
func (d *File) submitAsync(l *loop.Loop, q *asyncQueue) {
	a := &d.async
	d.mu.Lock()
	defer d.mu.Unlock()
	for {
		n := min(q.Len(), 1) // a write that blocks should not hold back earlier ones
		if q == &a.reads {
			n = min(q.Len(), readBatch, asyncReads-a.reading)
		}
		if n == 0 {
			break
		}
		began := now()
		for range n {
			q.batch = append(q.batch, q.prepare(q.Take(), began))
		}
		for _, io := range q.batch[d.submitBatch(l, q.batch, began):] {
			d.enqueue(q.finish(io))
			d.endAsync(1)
		}
		clear(q.batch)
		q.batch = q.batch[:0]
	}
	q.scheduled = false
}

// prepare returns op as a loop takes it. The caller must hold File.mu.
func (q *asyncQueue) prepare(op *Op, began time.Duration) (io *loop.IO) {
	d := q.d
	if last := len(q.spare) - 1; last >= 0 {
		io, q.spare = q.spare[last], q.spare[:last]
	} else {
		io = new(loop.IO)
	}
	io.FD, io.Receiver, io.User = d.fd, q, op
	if op.Kind != Sync {
		io.FD, io.Data, io.Off, io.Sync, io.Read = d.directFD, op.Bufs[0], op.Off, op.Durable, op.Kind == Read
		io.NoWait = io.Read && !d.async.mayWait
	}
	if op.Kind == Read {
		op.began = began
		d.async.reading++
		d.begin(op, began)
	}
	return io
}

// finish undoes prepare, once the kernel does not have the operation. The caller must hold File.mu.
func (q *asyncQueue) finish(io *loop.IO) *Op {
	op := io.User.(*Op)
	if q.d.end(op); op.Kind == Read {
		q.d.async.reading--
	}
	*io = loop.IO{}
	q.spare = append(q.spare, io)
	return op
}

// submitBatch returns how many operations the kernel has taken. It releases d.mu meanwhile, so those may have
// completed already.
func (d *File) submitBatch(l *loop.Loop, ios []*loop.IO, began time.Duration) int {
	a := &d.async
	if a.paused() {
		return 0
	}
	d.mu.Unlock()
	n, err := l.Submit(ios...)
	slow := now()-began >= slowSubmit
	d.mu.Lock()
	if a.mayWait = a.mayWait || unsupported(err) && ios[n].NoWait; slow || err != nil {
		a.pause = time.Now().Add(asyncPause)
	}
	return n
}

func unsupported(err error) bool { return errors.Is(err, unix.EOPNOTSUPP) }

// Completed implements loop.Receiver.
func (q *asyncQueue) Completed(l *loop.Loop, ios []*loop.IO) {
	type result struct {
		op  *Op
		err error
	}
	d, a, at := q.d, &q.d.async, now()
	results := make([]result, 0, 32)
	d.mu.Lock()
	for _, io := range ios {
		again, err := a.repeats(io, at), io.Err
		if op := q.finish(io); again {
			d.enqueue(op)
		} else {
			d.took.histogramOf(op).Add(at - op.submitted)
			results = append(results, result{op, err})
		}
	}
	d.mu.Unlock()
	burst := new(Burst)
	for _, r := range results {
		burst.Complete(r.op, d.wrapError(r.op, r.err))
	}
	burst.End()
	d.mu.Lock()
	submit := !a.reads.scheduled && a.reads.Len() > 0
	a.reads.scheduled = a.reads.scheduled || submit
	d.endAsync(len(ios))
	d.mu.Unlock()
	if submit {
		a.reads.submit(l)
	}
}

// repeats reports whether a worker has to repeat an operation: one that was short, or a read that has failed at
// once. The worker gets the reason if there is one. Some kernels and drivers answer RWF_NOWAIT with EIO.
func (a *async) repeats(io *loop.IO, at time.Duration) bool {
	switch {
	case io.Err == nil:
		return io.N < len(io.Data)
	case !io.Read:
		return false
	case io.Err == unix.EAGAIN:
		return true
	}
	refused := unsupported(io.Err) || at-io.User.(*Op).began < slowSubmit
	a.mayWait = a.mayWait || refused
	return refused
}

func (d *File) endAsync(n int) {
	if d.async.inFlight -= n; d.closed {
		d.wakeAll()
	}
}

// BypassCache makes all further reads of a block device direct, which lets event loops submit its writes. The
// kernel drops a device's cached pages before an asynchronous direct write but not after it, so a concurrent
// readahead, even that of another program, can leave old data there. Open drops those pages too.
func (d *File) BypassCache() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cacheStale.Store(d.device && d.async.possible)
}

func (d *File) dropCache() error {
	return os.NewSyscallError("fadvise", unix.Fadvise(d.fd, 0, 0, unix.FADV_DONTNEED))
}

// readPastCache performs a read of any alignment with direct I/O.
func (d *File) readPastCache(op *Op) error {
	from := op.Off / Align * Align
	b := Aligned(int((op.Off+total(op.Bufs)+Align-1)/Align*Align - from))
	b = b[:min(int64(len(b)), d.Size()-from)] // a device ends with a whole sector
	err := d.transferOn(d.directFD, [][]byte{b}, from, d.k.read)
	b = b[op.Off-from:]
	for _, dst := range op.Bufs {
		b = b[copy(dst, b):]
	}
	return err
}
