package linux

import "runtime"

// Thread is a dedicated operating system thread that exits when it is closed. No other goroutine
// ever runs in a namespace that it has entered, and a process that it starts with Pdeathsig does
// not outlive it.
type Thread struct {
	work chan func()
	done chan struct{}
}

// NewThread starts a thread and runs enter on it.
func NewThread(enter func() error) (*Thread, error) {
	t := &Thread{work: make(chan func()), done: make(chan struct{})}
	go func() {
		defer close(t.done)
		runtime.LockOSThread() // never unlocked, so that the thread is not reused
		for f := range t.work {
			f()
		}
	}()
	if err := t.Do(enter); err != nil {
		t.Close()
		return nil, err
	}
	return t, nil
}

// Do runs f on the thread.
func (t *Thread) Do(f func() error) error {
	done := make(chan error)
	t.work <- func() { done <- f() }
	return <-done
}

// Close ends the thread.
func (t *Thread) Close() { close(t.work); <-t.done }
