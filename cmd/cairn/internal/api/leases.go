// This file keeps a request's idempotency key or lock in the metadata while the request runs.

package api

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// renewEvery is the interval of renewals, and the timeout of each.
const renewEvery = state.RequestLease / 6

// sendLease takes, renews or ends a lease, also while the node shuts down.
func sendLease(ctx context.Context, s *admin.Session, cmd *pb.Command) (*pb.Result, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), renewEvery)
	defer cancel()
	return s.Meta.Do(ctx, cmd)
}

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
