package server

import (
	"sync/atomic"

	"github.com/cairnstore/cairn/proto/status"
)

// concurrencyLimit counts operations in progress.
type concurrencyLimit struct{ n atomic.Int32 }

// enter starts an operation unless most are already in progress. On success the caller must call
// leave.
func (a *concurrencyLimit) enter(most int) (leave func(), err error) {
	if int(a.n.Add(1)) > most {
		a.n.Add(-1)
		return nil, status.Errorf(status.Unavailable, "this metadata node is already serving %d such requests: retry", most)
	}
	return func() { a.n.Add(-1) }, nil
}
