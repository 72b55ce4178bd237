// This file keeps a request's idempotency key or lock in the metadata while the request runs.

package api

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
)

// renewEvery is the interval of renewals, and the timeout of each.
const renewEvery = admin.LeaseWait

// keepLease calls renew until stop is called, and lost before failed renewals let the lease expire.
func keepLease(ctx context.Context, renew func(context.Context) error, lost func()) (stop func()) {
	const safe = state.RequestLease - 2*renewEvery
	ctx, cancel := context.WithCancel(ctx)
	expiry := time.AfterFunc(safe, lost)
	var wg sync.WaitGroup
	wg.Go(func() {
		for linux.Sleep(ctx, renewEvery) == nil {
			if renew(ctx) == nil {
				expiry.Reset(safe)
			}
		}
	})
	return func() {
		cancel()
		wg.Wait()
		expiry.Stop()
	}
}
