// This file runs coroutines on a loop.

package loop

import (
	"fmt"
	"iter"
	"runtime/debug"
	"time"
)

type taskState uint8

const (
	taskRunning taskState = iota // or not started, or finished
	taskWaiting
	taskReady
)

// pause is why a task gives up control.
type pause uint8

const (
	toWait pause = iota
	toYield
	toLeave
)

// Task is a function that runs on a loop and pauses explicitly. Only that function may call Wait,
// Yield and Leave.
type Task struct {
	l     *Loop
	next  func() (pause, bool)
	pause func(pause) bool
	done  chan struct{}
	away  bool // it runs on a goroutine of its own

	// guarded by l.mu
	state              taskState
	woken              bool          // Wake was called since it was last resumed
	suspect, offloaded time.Duration // until when; see offloadPeriod
}

// NewTask returns a task that Run can start.
func (l *Loop) NewTask() *Task { return &Task{l: l, done: make(chan struct{})} }

// Watch calls Wake whenever something arrives on fd, until stop is called. fd must stay open until then.
func (t *Task) Watch(fd int) (stop func() error, err error) {
	id, err := t.l.add(fd, func(uint32) { t.wake() })
	return func() error { return t.l.remove(fd, id) }, err
}

// Run runs f as the task and waits until it has returned. It may be called once.
func (t *Task) Run(f func()) {
	t.next, _ = iter.Pull(func(yield func(pause) bool) {
		defer func() {
			if p := recover(); p != nil { // iter.Pull would repeat it with the loop's stack
				panic(fmt.Sprintf("%v\n\n%s", p, debug.Stack()))
			}
		}()
		t.pause = yield
		f()
	})
	t.l.mu.Lock()
	t.l.enqueue(t)
	t.l.mu.Unlock()
	<-t.done
}

// Wait pauses until Wake is called, unless that has happened since the task's last Wait or Yield
// returned. Other tasks run first in either case.
func (t *Task) Wait() { t.pause(toWait) }

// Yield lets the other tasks run.
func (t *Task) Yield() { t.pause(toYield) }

// Leave moves the task to a goroutine of its own until its next Wait or Yield, so that it may block.
func (t *Task) Leave() {
	if !t.away {
		t.pause(toLeave)
	}
}

// Wake makes the task run again. Any goroutine may call it.
func (t *Task) Wake() {
	t.l.mu.Lock()
	defer t.l.mu.Unlock()
	t.wake()
}

func (t *Task) wake() {
	if t.state == taskWaiting {
		t.l.enqueue(t)
	} else {
		t.woken = true
	}
}

// stalled records that the task has held up its loop. The caller must hold l.mu.
func (t *Task) stalled() {
	at := now()
	if at < t.suspect {
		t.offloaded = at + offloadPeriod
	}
	t.suspect = max(at, t.offloaded) + offloadPeriod
}

// resume runs a task until it pauses. It releases l.mu meanwhile.
func (l *Loop) resume(t *Task) {
	t.state, t.woken = taskRunning, false
	if t.offloaded != 0 && now() < t.offloaded {
		go t.resumeAway()
		return
	}
	t.offloaded, t.away, l.current = 0, false, t
	l.mu.Unlock()
	why, more := t.next()
	l.mu.Lock()
	t.paused(why, more)
}

func (t *Task) resumeAway() {
	t.away = true
	why, more := t.next()
	t.l.mu.Lock()
	defer t.l.mu.Unlock()
	t.paused(why, more)
}

// paused acts on a task's pause. The caller must hold l.mu.
func (t *Task) paused(why pause, more bool) {
	switch {
	case !more:
		close(t.done)
	case why == toLeave:
		go t.resumeAway()
	case why == toYield || t.woken:
		t.l.enqueue(t)
	default:
		t.state = taskWaiting
	}
}
