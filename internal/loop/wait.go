// This file decides how a loop waits. It goes through up to three phases, each of which costs less CPU
// time than the one before and takes longer to leave:
//
//  1. It polls, and offers its CPU to other threads between polls.
//  2. It sleeps: the thread blocks in the kernel, but keeps its processor of the Go runtime.
//  3. It parks in Go's network poller, like any idle goroutine.
//
// A loop skips the phases that its recent waits have outlasted, so it does not poll when it is idle.

package loop

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	maxPoll = 50 * time.Microsecond
	minPoll = 5 * time.Microsecond // a shorter window is closed
	busyGap = time.Millisecond
	sleepMs = 5
	// A loop polls after busyWaits consecutive waits that are shorter than busyGap, and sleeps after as many
	// that are shorter than sleepMs. A ping causes fewer.
	busyWaits = 8

	wakeID = 0 // the source that interrupts a wait
)

// poller holds a loop's descriptors. Its other fields belong to the runner.
type poller struct {
	epoll   int
	wakeFD  int
	outerFD int             // an epoll instance that reports the events of epoll only while the loop is parked
	outer   *os.File        // outerFD in Go's poller, which would otherwise see every event
	parking syscall.RawConn // of outer

	events [64]unix.EpollEvent
	window time.Duration // how long to poll
	short  int           // consecutive waits that were shorter than busyGap; ≤ busyWaits
	lively int           // likewise for sleepMs
}

func (p *poller) open() (err error) {
	var errs [3]error
	p.epoll, errs[0] = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	p.outerFD, errs[1] = unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	p.wakeFD, errs[2] = unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err = errors.Join(errs[:]...); err == nil {
		err = errors.Join(p.control(unix.EPOLL_CTL_ADD, p.wakeFD, wakeID, readEvents),
			unix.EpollCtl(p.outerFD, unix.EPOLL_CTL_ADD, p.epoll, &unix.EpollEvent{}), unix.SetNonblock(p.outerFD, true))
	}
	if err != nil {
		return errors.Join(fmt.Errorf("start an event loop: %w", err), closeAll(p.epoll, p.outerFD, p.wakeFD))
	}
	p.outer = os.NewFile(uintptr(p.outerFD), "event loop")
	if p.parking, err = p.outer.SyscallConn(); err == nil {
		err = p.outer.SetReadDeadline(time.Time{}) // fails unless Go's poller has taken it
	}
	if err != nil {
		return errors.Join(fmt.Errorf("start an event loop: %w", err), p.close())
	}
	return nil
}

func (p *poller) close() error { return errors.Join(p.outer.Close(), closeAll(p.epoll, p.wakeFD)) }

func (p *poller) control(op, fd int, id int32, events uint32) error {
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(p.epoll, op, fd, &unix.EpollEvent{Events: events, Fd: id}))
}

// wake interrupts sleeping or parking. The counter is never read: each write is an edge.
func (p *poller) wake() {
	one := uint64(1)
	_, _ = unix.Write(p.wakeFD, (*[8]byte)(unsafe.Pointer(&one))[:]) // fails after 2^64 writes
}

// look returns the pending events, waiting for up to ms milliseconds. A signal ends the
// wait, so the Go runtime can preempt it.
func (p *poller) look(ms int) []unix.EpollEvent {
	n, _, errno := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, uintptr(p.epoll), uintptr(unsafe.Pointer(&p.events)), uintptr(len(p.events)), uintptr(ms), 0, 0)
	if errno != 0 {
		return nil
	}
	return p.events[:n]
}

// wait returns once there are events or ready tasks.
func (l *Loop) wait() (events []unix.EpollEvent) {
	p := &l.poller
	if p.short == busyWaits || p.lively < busyWaits || l.hasWork.Load() { // under light load, the sleep finds them as well
		if events = p.look(0); len(events) > 0 || l.hasWork.Load() {
			return events
		}
	}
	began := now()
	for waited := time.Duration(0); waited < p.window; waited = now() - began {
		_, _, _ = unix.RawSyscall(unix.SYS_SCHED_YIELD, 0, 0, 0)
		if events = p.look(0); len(events) > 0 || l.hasWork.Load() {
			p.window = min(2*p.window, maxPoll)
			return events
		}
	}
	if !l.fallAsleep() {
		return nil
	}
	if p.lively == busyWaits {
		events = p.look(sleepMs)
	}
	if len(events) == 0 {
		events = l.park()
	}
	p.adapt(now() - began)
	return events
}

// adapt prepares the next wait after one that polling did not end. A wait includes the time to wake up,
// so one of up to 2 × maxPoll would probably have been ended by polling.
func (p *poller) adapt(waited time.Duration) {
	if p.lively = min(p.lively+1, busyWaits); waited >= sleepMs*time.Millisecond {
		p.lively = 0
	}
	if p.short = min(p.short+1, busyWaits); waited >= busyGap {
		p.short, p.window = 0, 0
	} else if p.short == busyWaits && waited < 2*maxPoll {
		p.window = maxPoll
	} else if p.window /= 2; p.window < minPoll {
		p.window = 0
	}
}

// fallAsleep returns false if a task has become ready.
func (l *Loop) fallAsleep() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.asleep = l.ready.Len() == 0
	return l.asleep
}

// park waits in Go's poller.
func (l *Loop) park() (events []unix.EpollEvent) {
	p := &l.poller
	l.mu.Lock()
	l.watchdog.stop()
	l.mu.Unlock()
	err := p.reportToGo(unix.EPOLLIN)
	if err == nil {
		err = errors.Join(p.parking.Read(func(uintptr) bool {
			events = p.look(0)
			return len(events) > 0
		}), p.reportToGo(0))
	}
	if err != nil && len(events) == 0 { // no known cause; keep serving without spinning
		return p.look(sleepMs)
	}
	return events
}

func (p *poller) reportToGo(events uint32) error {
	return unix.EpollCtl(p.outerFD, unix.EPOLL_CTL_MOD, p.epoll, &unix.EpollEvent{Events: events})
}
