// This file runs coroutines on a loop.

package loop

import (
	"fmt"
	"iter"
	"runtime/debug"
	"sync/atomic"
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
	home  *Loop
	loop  atomic.Pointer[Loop] // changed with the mu of both loops held
	next  func() (pause, bool)
	pause func(pause) bool
	done  chan struct{}
	away  bool // it runs on a goroutine of its own

	// guarded by the mu of its loop
	watches            []*watch
	gathered           bool // it is on the first loop because the load is light
	meter              meter
	state              taskState
	woken              bool          // Wake was called since it was last resumed
	suspect, offloaded time.Duration // until when; see offloadPeriod
}

// NewTask returns a task that Run can start.
func (l *Loop) NewTask() *Task {
	t := &Task{home: l, done: make(chan struct{})}
	t.loop.Store(l)
	return t
}

// lock locks the task's loop, and returns it.
func (t *Task) lock() *Loop {
	for {
		l := t.loop.Load()
		if l.mu.Lock(); t.loop.Load() == l {
			return l
		}
		l.mu.Unlock()
	}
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
	l := t.lock()
	l.enqueue(t)
	l.mu.Unlock()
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
	defer t.lock().mu.Unlock()
	t.wake()
}

func (t *Task) wake() {
	if t.state == taskWaiting {
		t.loop.Load().enqueue(t)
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
func (l *Loop) resume(t *Task, began time.Duration) {
	t.state, t.woken = taskRunning, false
	runner := l.runner
	if l.rebalance(t, began) {
		return
	}
	if began < t.offloaded || l.runner != runner {
		go t.resumeAway()
		return
	}
	t.offloaded, t.away, l.current = 0, false, t
	l.mu.Unlock()
	why, more := t.next()
	l.mu.Lock()
	t.meter.busy += now() - began
	t.paused(why, more)
}

func (t *Task) resumeAway() {
	t.away = true
	why, more := t.next()
	defer t.lock().mu.Unlock()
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
		t.loop.Load().enqueue(t)
	default:
		t.state = taskWaiting
	}
}
