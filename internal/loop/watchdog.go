// This file replaces the runner of a loop that is stuck in one piece of work.

package loop

import (
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// watchdog is a timer of the kernel, which a working loop keeps postponing. A timer of the Go runtime would
// wake a thread at its old time all the same. Loop.mu guards it.
type watchdog struct {
	fd  int
	due time.Duration // 0 if it is stopped
}

// start calls expired whenever the timer has run out.
func (w *watchdog) start(expired func()) (err error) {
	if w.fd, err = unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC|unix.TFD_NONBLOCK); err != nil {
		return fmt.Errorf("start the watchdog of an event loop: %w", err)
	}
	timer := os.NewFile(uintptr(w.fd), "watchdog")
	go func() {
		for count := make([]byte, 8); ; expired() {
			if _, err := timer.Read(count); err != nil { // Go's poller has not taken it
				time.Sleep(stallAfter)
			}
		}
	}()
	return nil
}

// postpone gives a piece of work that begins now from one to two times stallAfter.
func (w *watchdog) postpone(at time.Duration) {
	if w.due < at+stallAfter {
		w.due = at + 2*stallAfter
		w.set(2 * stallAfter)
	}
}

func (w *watchdog) stop() {
	if w.due != 0 {
		w.due = 0
		w.set(0)
	}
}

func (w *watchdog) set(d time.Duration) {
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(int64(d))}
	_, _, _ = unix.RawSyscall6(unix.SYS_TIMERFD_SETTIME, uintptr(w.fd), 0, uintptr(unsafe.Pointer(&spec)), 0, 0, 0) // fails only for invalid arguments
}

// checkStall replaces the runner if its piece of work is overdue.
func (l *Loop) checkStall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.working.Load() && now() >= l.watchdog.due {
		go l.run(l.dismissRunner())
	}
}

// dismissRunner prepares the loop for a new runner, and returns its number. The caller must hold l.mu.
func (l *Loop) dismissRunner() uint64 {
	decideGathering(100, now()) // the next stall should not hold up every volume
	if l.current != nil {
		l.current.stalled()
	}
	for l.ready.Len() > 0 { // they may all be about to block on the same lock
		t := l.ready.Take()
		t.state, t.woken = taskRunning, false
		go t.resumeAway()
	}
	l.working.Store(false) // the new runner must not be replaced before it has started
	l.hasWork.Store(true)
	l.current = nil
	l.runner++
	return l.runner
}
