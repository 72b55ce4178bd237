// This file takes, renews and ends the leases of API requests in the metadata.

package admin

import (
	"context"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// LeaseWait is the timeout of each such call.
const LeaseWait = state.RequestLease / 6

// RecordRequest changes the record of an idempotency key.
func (s *Session) RecordRequest(ctx context.Context, op *pb.RecordRequest) (*pb.Result, error) {
	return s.sendLease(ctx, &pb.Command{Op: &pb.Command_RecordRequest{RecordRequest: op}})
}

// LockObject changes the lock of a conditional request.
func (s *Session) LockObject(ctx context.Context, op *pb.LockObject) error {
	_, err := s.sendLease(ctx, &pb.Command{Op: &pb.Command_LockObject{LockObject: op}})
	return err
}

// sendLease also works while the node shuts down.
func (s *Session) sendLease(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), LeaseWait)
	defer cancel()
	return s.Meta.Do(ctx, cmd)
}
