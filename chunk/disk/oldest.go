// This file tracks the operations that a File is waiting for, to tell a hung disk from an idle one.

package disk

import "time"

// begunOp is an operation that a worker or a loop has taken on. There are a few dozen at most.
type begunOp struct {
	op *Op
	at time.Duration
}

// Oldest returns the age of the oldest operation that the kernel has not completed, or 0 if there is
// none. Time in the File's queues does not count, because a busy disk has long queues too.
func (d *File) Oldest() (age time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	t := now()
	for _, b := range d.begun {
		age = max(age, t-b.at)
	}
	return age
}

// begin starts the clock of op. The caller must hold d.mu.
func (d *File) begin(op *Op, at time.Duration) { d.begun = append(d.begun, begunOp{op, at}) }

// end stops the clock of op, before its Done is called. The caller must hold d.mu.
func (d *File) end(op *Op) {
	last := len(d.begun) - 1
	for i := range d.begun {
		if d.begun[i].op == op {
			d.begun[i], d.begun[last] = d.begun[last], begunOp{}
			d.begun = d.begun[:last]
			return
		}
	}
}
