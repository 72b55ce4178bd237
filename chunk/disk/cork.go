package disk

import "time"

// Corker is a disk whose small writes can be done by the goroutine that submits them.
// A write into the page cache takes a few microseconds, and waking another thread for
// it takes ten times as long.
//
// A reader of a socket corks, submits, and uncorks when it has nothing left to do but
// wait for its socket.
type Corker interface {
	// Cork says that Uncork follows without any waiting. Until then, what is small wakes nobody.
	Cork()
	// Uncork does one small write that is due, and leaves all else to the disk's goroutines.
	// If the disk takes longer than reliefAfter, relief runs in a new goroutine to go on
	// with the caller's work, and Uncork reports it once the write is done.
	Uncork(relief func()) (relieved bool)
}

const (
	reliefAfter = 20 * time.Millisecond // at least, and less than twice that
	// After a relief, or slowWrites in a row that took over slowWrite, the disk's own
	// goroutines do all writes for inlinePause.
	slowWrite   = time.Millisecond
	slowWrites  = 4
	inlinePause = time.Second
)

// inline is the writes that callers of Uncork do. File.mu guards it.
type inline struct {
	callers int    // in a write or its Done: the crew outlives them
	begun   uint64 // writes; the last one is under way while relief is set
	relief  func()
	watch   *time.Timer
	watched uint64 // begun, when watch was set; 0: it is not set
	slow    int    // writes in a row
	pause   time.Time
}

var _ Corker = (*File)(nil)

// Cork implements Corker.
func (d *File) Cork() {
	d.mu.Lock()
	d.crews[crewLog].done++
	d.mu.Unlock()
}

// Uncork implements Corker.
func (d *File) Uncork(relief func()) (relieved bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := &d.crews[crewLog]
	c.done--
	if lane, ok := d.ready(crewLog); ok && lane == laneWrite && !d.closed {
		op, now := d.queue[lane].first(), time.Now()
		if !op.Direct && total(op.Bufs) < largeBytes && now.After(d.inline.pause) {
			relieved = d.writeInline(now, relief)
		}
	}
	if d.closed {
		c.idle.Broadcast()
	} else if _, more := d.ready(crewLog); more {
		c.idle.Signal()
	}
	return relieved
}

// writeInline does the next write on the caller's goroutine.
func (d *File) writeInline(now time.Time, relief func()) (relieved bool) {
	in := &d.inline
	in.callers++
	in.begun++
	in.relief = relief
	if in.watched == 0 {
		d.watchInline()
	}
	op, err := d.perform(laneWrite)
	relieved, in.relief = in.relief == nil, nil
	if in.slow++; time.Since(now) < slowWrite {
		in.slow = 0
	}
	if relieved || in.slow == slowWrites {
		in.slow, in.pause = 0, time.Now().Add(inlinePause)
	}
	d.finish(crewLog, op, err)
	in.callers--
	return relieved
}

// watchInline sets the timer. It is not set anew for each write, which would cost more
// than the write.
func (d *File) watchInline() {
	in := &d.inline
	in.watched = in.begun
	if in.watch == nil {
		in.watch = time.AfterFunc(reliefAfter, d.lookAtInline)
	} else {
		in.watch.Reset(reliefAfter)
	}
}

// lookAtInline relieves a caller whose write has been under way since the timer was set.
func (d *File) lookAtInline() {
	d.mu.Lock()
	defer d.mu.Unlock()
	in := &d.inline
	if in.watched != in.begun {
		d.watchInline()
		return
	}
	if in.watched = 0; in.relief != nil {
		go in.relief()
		in.relief = nil
	}
}
