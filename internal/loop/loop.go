// Package loop runs the data path on a few event loops instead of on Go's scheduler and network
// poller. At low queue depths, most of a request's latency is the time to wake threads. A loop serves
// all sockets of a volume and its disk I/O on one thread, and polls briefly before it sleeps (ADR 70).
// Tasks move between loops with the load (balance.go).
//
// A [Task] is a coroutine on a loop, and a [Conn] runs an ordinary blocking reader as a task. Code on
// a loop should not block, and calls [Task.Leave] before it does. If it blocks anyway, another
// goroutine takes over the loop within 2 × stallAfter.
package loop

import (
	"errors"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/fifo"
)

const (
	// stallAfter is how long one piece of work may hold up a loop.
	stallAfter = 10 * time.Millisecond
	// A task that holds up its loop twice within offloadPeriod runs on goroutines of its own for that long.
	// Once is not enough, because the kernel may just have preempted the thread.
	offloadPeriod = 20 * stallAfter
)

// Loop is an event loop. It lasts as long as the process.
type Loop struct {
	number int // in the pool
	gauge  gauge
	poller poller
	aio    aio

	hasWork  atomic.Bool // ready is not empty
	working  atomic.Bool // the runner will look at later before it waits; changed under mu
	yielding atomic.Bool // the function of handOver is queued or running

	mu      sync.Mutex // guards the fields below, and the state of the tasks
	sources map[int32]source
	lastID  int32
	meter   meter
	ready   fifo.Queue[*Task]
	later   fifo.Queue[func(*Loop)]
	asleep  bool   // new work has to wake the runner
	runner  uint64 // number of the goroutine that runs the loop
	current *Task  // being resumed by the runner, or nil

	watchdog watchdog
}

// source receives the events of a descriptor, with Loop.mu held.
type source func(events uint32)

func newLoop(number int) (*Loop, error) {
	l := &Loop{number: number, sources: map[int32]source{}}
	if err := l.poller.open(); err != nil {
		return nil, err
	}
	if err := l.watchdog.start(l.checkStall); err != nil {
		return nil, errors.Join(err, l.poller.close())
	}
	go l.run(0)
	return l, nil
}

// Events that every source gets. They are edge-triggered.
const readEvents = unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLET

// register starts reporting the events of fd, and returns its id on this loop. The caller must hold l.mu.
func (l *Loop) register(fd int, events uint32, s source) (int32, error) {
	for l.lastID++; l.lastID == wakeID || l.sources[l.lastID] != nil; {
		l.lastID++
	}
	if err := l.poller.control(unix.EPOLL_CTL_ADD, fd, l.lastID, events); err != nil {
		return 0, err
	}
	l.sources[l.lastID] = s
	return l.lastID, nil
}

// unregister undoes register. fd must still be open.
func (l *Loop) unregister(fd int, id int32) error {
	delete(l.sources, id)
	return l.poller.control(unix.EPOLL_CTL_DEL, fd, id, 0)
}

// run runs the loop until another runner replaces this one.
func (l *Loop) run(runner uint64) {
	for {
		events := l.wait()
		began := now()
		l.mu.Lock()
		l.asleep = false
		l.working.Store(true)
		for _, e := range events {
			if s := l.sources[e.Fd]; s != nil {
				s(e.Events)
			}
		}
		replaced := !l.work(runner)
		if !replaced {
			l.noteWork(began)
		}
		l.mu.Unlock()
		if replaced {
			return
		}
	}
}

// work resumes the tasks that are ready, once each, and then runs the functions queued by Later. It
// releases l.mu meanwhile, and returns false if the runner was replaced.
func (l *Loop) work(runner uint64) bool {
	for n := l.ready.Len(); n > 0 || l.later.Len() > 0; n-- {
		began := now()
		l.watchdog.postpone(began)
		if n > 0 {
			l.resume(l.ready.Take(), began)
		} else {
			f := l.later.Take()
			l.mu.Unlock()
			f(l)
			l.mu.Lock()
		}
		if l.runner != runner {
			return false
		}
		l.current = nil
	}
	l.working.Store(false)
	l.hasWork.Store(l.ready.Len() > 0)
	return true
}

// enqueue makes a task ready. The caller must hold l.mu.
func (l *Loop) enqueue(t *Task) {
	t.state = taskReady
	l.ready.Add(t)
	l.hasWork.Store(true)
	if l.asleep {
		l.asleep = false
		l.poller.wake()
	}
}

var start = time.Now()

// now returns the monotonic time.
func now() time.Duration { return time.Since(start) }

// closeAll closes the descriptors that are valid.
func closeAll(fds ...int) (err error) {
	for _, fd := range fds {
		if fd >= 0 {
			err = errors.Join(err, os.NewSyscallError("close", unix.Close(fd)))
		}
	}
	return err
}
