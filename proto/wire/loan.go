// This file lets the sender of a request take back the buffer that it has lent to a store.

package wire

import "sync"

// Loan guards Request.Into or Request.Data. A sender that gives up on a slow store completes without it, and
// the buffer may then be reused. A nil Loan is never recalled.
type Loan struct {
	mu       sync.Mutex
	recalled bool
}

// Use calls fill, which must not block, and returns its result. After Recall it only returns false.
func (l *Loan) Use(fill func() bool) bool {
	if l == nil {
		return fill()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	return !l.recalled && fill()
}

// Recall returns once the store will not touch the buffer again.
func (l *Loan) Recall() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.recalled = true
}
