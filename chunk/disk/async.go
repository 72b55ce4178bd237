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

// async is the state of a File's asynchronous I/O. File.mu guards it.
type async struct {
	possible      bool       // for block devices, and files on ext4 and XFS
	writes, reads asyncQueue // apart, because a submission can block; writes includes syncs
	reading       int        // ≤ asyncReads
	mayWait       bool       // the disk does not support RWF_NOWAIT
	inFlight      int        // from offerToLoop to the end of Done; the workers outlive them
	pause         time.Time
}

// asyncQueue holds operations until a loop submits them.
type asyncQueue struct {
	fifo.Queue[*Op]
	submit    func(*loop.Loop) // File.submitAsync for this queue
	scheduled bool             // submit is queued or running
}

func (d *File) setUpAsync() {
	d.async.possible = d.direct != nil && (d.onExt4OrXFS() || d.device && d.dropCache() == nil)
	for _, q := range []*asyncQueue{&d.async.writes, &d.async.reads} {
		q.submit = func(l *loop.Loop) { d.submitAsync(l, q) }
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
	for reads := q == &a.reads; q.Len() > 0 && !(reads && a.reading == asyncReads); {
		op := q.Take()
		if reads {
			a.reading++
		}
		if a.paused() || !d.submitTo(l, op) {
			if reads {
				a.reading--
			}
			d.end(op)
			d.enqueue(op)
			d.endAsync()
		}
	}
	q.scheduled = false
}

// submitTo reports whether the kernel has taken op. It releases d.mu meanwhile.
func (d *File) submitTo(l *loop.Loop, op *Op) bool {
	a, began := &d.async, now()
	io := loop.IO{FD: d.fd, Done: func(n int, err error) { d.completeAsync(l, op, began, n, err) }}
	if op.Kind != Sync {
		io.FD, io.Data, io.Off, io.Sync, io.Read = d.directFD, op.Bufs[0], op.Off, op.Durable, op.Kind == Read
		io.NoWait = io.Read && !a.mayWait
	}
	if op.Kind == Read {
		d.begin(op, began)
	}
	d.mu.Unlock()
	err := l.Submit(io)
	slow := now()-began >= slowSubmit
	d.mu.Lock()
	if a.mayWait = a.mayWait || io.NoWait && unsupported(err); slow || err != nil {
		a.pause = time.Now().Add(asyncPause)
	}
	return err == nil
}

func unsupported(err error) bool { return errors.Is(err, unix.EOPNOTSUPP) }

// completeAsync runs on loop l. A worker repeats an operation that was short, or a read that has failed at
// once, and gets the reason if there is one. Some kernels and drivers answer RWF_NOWAIT with EIO.
func (d *File) completeAsync(l *loop.Loop, op *Op, began time.Duration, n int, err error) {
	a, read := &d.async, op.Kind == Read
	again := err == nil && op.Kind != Sync && n < len(op.Bufs[0]) || read && err != nil && (err == unix.EAGAIN || unsupported(err) || now()-began < slowSubmit)
	d.mu.Lock()
	d.end(op)
	if read {
		a.reading--
		a.mayWait = a.mayWait || again && err != nil && err != unix.EAGAIN
	}
	if again {
		d.enqueue(op)
	} else {
		d.took.histogramOf(op).Add(now() - op.submitted)
	}
	d.mu.Unlock()
	if !again {
		op.Done(d.wrapError(op, err))
	}
	d.mu.Lock()
	submit := !a.reads.scheduled && a.reads.Len() > 0
	a.reads.scheduled = a.reads.scheduled || submit
	d.endAsync()
	d.mu.Unlock()
	if submit {
		a.reads.submit(l)
	}
}

func (d *File) endAsync() {
	if d.async.inFlight--; d.closed {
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
