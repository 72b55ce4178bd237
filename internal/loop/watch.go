// This file delivers the events of descriptors to a task.

package loop

import (
	"slices"

	"golang.org/x/sys/unix"
)

// Watch calls Wake whenever something arrives on fd, until stop is called. fd must stay open until then.
func (t *Task) Watch(fd int) (stop func() error, err error) {
	w, err := t.watch(fd, func(uint32) { t.wake() })
	return func() error { return t.unwatch(w) }, err
}

// watch is a descriptor whose events go to a task. The mu of that task's loop guards it.
type watch struct {
	fd     int
	id     int32
	events uint32
	source source
}

// watch starts reporting the events of fd, on whichever loop the task is.
func (t *Task) watch(fd int, s source) (w *watch, err error) {
	l := t.lock()
	defer l.mu.Unlock()
	w = &watch{fd: fd, events: readEvents, source: s}
	if w.id, err = l.register(fd, w.events, s); err == nil {
		t.watches = append(t.watches, w)
	}
	return w, err
}

// selectEvents changes the events that a watch gets.
func (t *Task) selectEvents(w *watch, events uint32) error {
	l := t.lock()
	defer l.mu.Unlock()
	w.events = events
	return l.poller.control(unix.EPOLL_CTL_MOD, w.fd, w.id, events)
}

// unwatch undoes watch. The descriptor must still be open.
func (t *Task) unwatch(w *watch) error {
	l := t.lock()
	defer l.mu.Unlock()
	t.watches = slices.DeleteFunc(t.watches, func(o *watch) bool { return o == w })
	return l.unregister(w.fd, w.id)
}
