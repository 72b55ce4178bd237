// This file lets an event loop submit a File's direct writes, syncs and small reads, and receive their
// results.

package disk

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/fifo"
	"github.com/cairnstore/cairn/proto/loop"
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
	possible  bool             // for block devices, and files on ext4 and XFS
	submit    func(*loop.Loop) // File.submitAsync
	waiting   fifo.Queue[*Op]  // writes and syncs, for submit
	reads     fifo.Queue[*Op]  // likewise
	reading   int              // ≤ asyncReads
	mayWait   bool             // the disk does not support RWF_NOWAIT
	scheduled bool             // submit is queued or running
	inFlight  int              // from offerToLoop to the end of Done; the workers outlive them
	pause     time.Time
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
	a, queue := &d.async, &d.async.waiting
	if op.Kind == Read {
		queue = &a.reads
	}
	if !a.possible || !op.suitsLoop() || queue.Len() >= maxQueued[laneOf[op.Kind]] || a.paused() {
		return false
	}
	if a.scheduled = a.scheduled || loop.Later(a.submit); !a.scheduled {
		return false
	}
	queue.Add(op)
	a.inFlight++
	if op.Kind != Read { // reads may have to queue
		d.begin(op, op.submitted)
	}
	if op.Kind == Write && d.device {
		d.cacheStale.Store(true)
	}
	return true
}

// nextAsync returns the next operation that may be submitted, or nil.
func (a *async) nextAsync() *Op {
	switch {
	case a.waiting.Len() > 0:
		return a.waiting.Take()
	case a.reads.Len() > 0 && a.reading < asyncReads:
		a.reading++
		return a.reads.Take()
	}
	return nil
}

// submitAsync submits the waiting operations. Only one call runs at a time, so a hung disk holds up a
// loop only once.
func (d *File) submitAsync(l *loop.Loop) {
	a := &d.async
	d.mu.Lock()
	defer d.mu.Unlock()
	for op := a.nextAsync(); op != nil; op = a.nextAsync() {
		if a.paused() || !d.submitTo(l, op) {
			if op.Kind == Read {
				a.reading--
			}
			d.end(op)
			d.enqueue(op)
			d.endAsync()
		}
	}
	a.scheduled = false
}

// submitTo reports whether the kernel has taken op. It releases d.mu meanwhile.
func (d *File) submitTo(l *loop.Loop, op *Op) bool {
	a := &d.async
	io := loop.IO{FD: d.fd, Done: func(n int, err error) { d.completeAsync(l, op, n, err) }}
	if op.Kind != Sync {
		io.FD, io.Data, io.Off, io.Sync, io.Read = d.directFD, op.Bufs[0], op.Off, op.Durable, op.Kind == Read
		io.NoWait = io.Read && !a.mayWait
	}
	began := now()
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

// completeAsync runs on loop l. A worker repeats an operation that was short or would have blocked, and gets
// the reason if there is one.
func (d *File) completeAsync(l *loop.Loop, op *Op, n int, err error) {
	a, read := &d.async, op.Kind == Read
	again := err == nil && op.Kind != Sync && n < len(op.Bufs[0]) || read && (err == unix.EAGAIN || unsupported(err))
	d.mu.Lock()
	d.end(op)
	if read {
		a.reading--
		a.mayWait = a.mayWait || unsupported(err)
	}
	if again {
		d.enqueue(op)
	} else {
		d.took.histogramOf(op).Add(now() - op.submitted)
	}
	submit := !a.scheduled && a.reads.Len() > 0
	a.scheduled = a.scheduled || submit
	d.mu.Unlock()
	if submit {
		d.submitAsync(l)
	}
	if !again {
		op.Done(wrapError(op, err))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.endAsync()
}

func (d *File) endAsync() {
	if d.async.inFlight--; d.closed {
		d.wakeAll()
	}
}

// The kernel drops a device's cached pages before an asynchronous direct write, but not after it. A
// concurrent readahead, even that of another program, can therefore leave old data in the page cache. So a
// device starts with an empty cache, and bypasses it for all reads once it has made such a write.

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
