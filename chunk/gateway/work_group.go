package gateway

import "sync"

// workGroup is a sync.WaitGroup to which work may be added at any time. A sync.WaitGroup can panic if
// Add, even of zero, coincides with the end of a Wait.
type workGroup struct {
	mu      sync.Mutex
	running int
	idle    chan struct{} // closed when running returns to zero
}

// Add changes the number of running calls.
func (w *workGroup) Add(n int) {
	if n == 0 { // as in most steps of an engine
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.running == 0 {
		w.idle = make(chan struct{})
	}
	if w.running += n; w.running == 0 {
		close(w.idle)
	}
}

// Done ends one call.
func (w *workGroup) Done() { w.Add(-1) }

// Go calls f on a new goroutine.
func (w *workGroup) Go(f func()) {
	w.Add(1)
	go func() { f(); w.Done() }()
}

// Wait returns once no call is running.
func (w *workGroup) Wait() {
	w.mu.Lock()
	idle := w.idle
	w.mu.Unlock()
	if idle != nil {
		<-idle
	}
}
