// This file takes, renews and ends the leases of idempotency keys and locks in the metadata.

package admin

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// leaseWait is the timeout of each such call, and the interval of renewals.
const leaseWait = state.RequestLease / 6

// RecordRequest changes the record of an idempotency key.
func (s *Session) RecordRequest(ctx context.Context, op *pb.RecordRequest) (*pb.Result, error) {
	return s.sendLease(ctx, &pb.Command{Op: &pb.Command_RecordRequest{RecordRequest: op}})
}

// sendLease also works while the node shuts down.
func (s *Session) sendLease(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), leaseWait)
	defer cancel()
	return s.Meta.Do(ctx, cmd)
}

// KeepLease calls renew until stop is called, and lost before failed renewals let the lease expire.
func KeepLease(ctx context.Context, renew func(context.Context) error, lost func()) (stop func()) {
	const safe = state.RequestLease - 2*leaseWait
	ctx, cancel := context.WithCancel(ctx)
	expiry := time.AfterFunc(safe, lost)
	var wg sync.WaitGroup
	wg.Go(func() {
		for linux.Sleep(ctx, leaseWait) == nil {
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
