// This file lets an event loop submit a File's direct writes and syncs, and receive their results.

package disk

import (
	"time"

	"github.com/cairnstore/cairn/proto/fifo"
	"github.com/cairnstore/cairn/proto/loop"
)

// After a submission that took slowSubmit, the workers perform all operations for asyncPause.
const (
	slowSubmit = 20 * time.Millisecond
	asyncPause = time.Second
)

// async is the state of a File's asynchronous I/O. File.mu guards it.
type async struct {
	// possible is set only for files on ext4 and XFS. A block device drops its cached pages before an
	// asynchronous direct write but not after it, so a concurrent readahead would leave stale ones.
	possible  bool
	submit    func(*loop.Loop) // File.submitAsync
	waiting   fifo.Queue[*Op]  // for submit
	scheduled bool             // submit is queued or running
	inFlight  int              // from offerToLoop to the end of Done; the workers outlive them
	pause     time.Time
}

// offerToLoop reports whether a loop will perform op. The caller must hold d.mu.
func (d *File) offerToLoop(op *Op) bool {
	a := &d.async
	suits := op.Kind == Sync || op.Kind == Write && op.Direct && len(op.Bufs) == 1 && len(op.Bufs[0]) > 0 && op.aligned()
	if !suits || !a.possible || a.waiting.Len() >= maxQueued[laneWrite] || !a.pause.IsZero() && time.Now().Before(a.pause) {
		return false
	}
	if a.scheduled = a.scheduled || loop.Later(a.submit); !a.scheduled {
		return false
	}
	a.waiting.Add(op)
	a.inFlight++
	d.begin(op, op.submitted)
	return true
}

// submitAsync submits the waiting operations. Only one call runs at a time, so a hung disk holds up a
// loop only once.
func (d *File) submitAsync(l *loop.Loop) {
	a := &d.async
	d.mu.Lock()
	defer d.mu.Unlock()
	for a.waiting.Len() > 0 {
		op := a.waiting.Take()
		d.mu.Unlock()
		began := time.Now()
		err := l.Submit(d.asyncIO(op))
		slow := time.Since(began) >= slowSubmit
		d.mu.Lock()
		if slow || err != nil {
			a.pause = time.Now().Add(asyncPause)
		}
		if err != nil {
			d.end(op)
			d.enqueue(op)
			d.endAsync()
		}
	}
	a.scheduled = false
}

func (d *File) asyncIO(op *Op) loop.IO {
	io := loop.IO{FD: d.fd, Done: func(n int, err error) { d.completeAsync(op, n, err) }}
	if op.Kind == Write {
		io.FD, io.Data, io.Off, io.Sync = d.directFD, op.Bufs[0], op.Off, op.Durable
	}
	return io
}

func (d *File) completeAsync(op *Op, n int, err error) {
	short := err == nil && op.Kind == Write && n < len(op.Bufs[0])
	took := now() - op.submitted // op may be reused once Done is called
	d.mu.Lock()
	d.end(op)
	d.mu.Unlock()
	if !short {
		op.Done(wrapError(op, err))
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if short { // a worker repeats it, and gets the reason if there is one
		d.enqueue(op)
	} else {
		d.took.Writes.Add(took)
	}
	d.endAsync()
}

func (d *File) endAsync() {
	if d.async.inFlight--; d.closed {
		d.wakeAll()
	}
}
