// This file serves the commands that wait for a volume's record (meta/client).

package host

import (
	"context"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// recordRequest asks keep to update a volume's record on one store.
type recordRequest struct {
	id    ids.VolumeID
	store *hostStore
	done  chan error // has room for the result
}

// serveWaiting serves a request, if there is one.
func (r *volumeRecords) serveWaiting(ctx context.Context) {
	select {
	case q := <-r.asked:
		q.done <- r.serve(ctx, q)
	default:
	}
}

func (r *volumeRecords) serve(ctx context.Context, q recordRequest) error {
	r.mu.Lock()
	watched := r.watched
	r.mu.Unlock()
	return r.update(ctx, q.id, watched, q.store)
}

// RecordVolume implements pb.HostControlServer.
func (c *control) RecordVolume(ctx context.Context, r *pb.RecordVolumeRequest) (*pb.HostReply, error) {
	return reply(c.h.records.await(ctx, ids.VolumeID(r.VolumeId))), nil
}

// await returns once the current record of a volume is durable on one of this host's stores.
func (r *volumeRecords) await(ctx context.Context, id ids.VolumeID) error {
	none := status.Errorf(status.NotFound, "host %s has no running store with volume %d", r.h.cfg.Name, id)
	q := recordRequest{id: id, done: make(chan error, 1)}
	for _, s := range r.h.stores {
		if r.h.allowsOwnIndex() && s.pace() != paceHung && s.Holds(id) && stopped(s) == "" {
			q.store = s
			break
		}
	}
	if q.store == nil {
		return none
	}
	select {
	case r.asked <- q:
	case <-r.ended:
		return none
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-q.done:
		if err != nil {
			return err
		}
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case <-q.store.Synced():
		return nil
	case <-r.ended:
		return none
	case <-ctx.Done():
		return ctx.Err()
	}
}
