// This file serves the commands that wait for a volume's record (meta/client).

package host

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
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

// recordPurge marks the record of a purged volume as deleted. The store drops the volume only later, and a rescue
// could meanwhile take it for the next one of its name.
func recordPurge(ctx context.Context, meta querier, id ids.VolumeID, s *hostStore) error {
	if gone, err := isPurged(ctx, meta, uint64(id)); !gone {
		return err
	}
	var b []byte
	if err := callForRecord(s, func() (err error) { b, err = s.VolumeRecord(id); return err }); err != nil {
		return err
	}
	rec, err := rescue.Decode(b)
	if err != nil || rec.Volume.DeletedUnixNs > 0 {
		return nil // without a record it has no name
	}
	rec.Volume.DeletedUnixNs, rec.Volume.Revision = time.Now().UnixNano(), rec.Volume.Revision+1
	return writeRecord(rec, []*hostStore{s})
}

func isPurged(ctx context.Context, meta querier, id uint64) (bool, error) {
	rep, err := meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Gone{Gone: &pb.GoneVolumes{VolumeIds: []uint64{id}}}})
	return err == nil && len(rep.Gone) > 0, err
}

// RecordVolume implements pb.HostControlServer.
func (c *control) RecordVolume(ctx context.Context, r *pb.RecordVolumeRequest) (*pb.HostReply, error) {
	return reply(c.h.records.await(ctx, ids.VolumeID(r.VolumeId))), nil
}

// await returns once the current record of a volume is durable on one of this host's stores.
func (r *volumeRecords) await(ctx context.Context, id ids.VolumeID) error {
	none := status.Errorf(status.Unavailable, "host %s has no running store with volume %d", r.h.cfg.Name, id)
	q, hung := recordRequest{id: id, done: make(chan error, 1)}, false
	for _, s := range r.h.stores {
		if hung = hung || s.pace() == paceHung; r.h.allowsOwnIndex() && s.pace() != paceHung && s.Holds(id) && stopped(s) == "" {
			q.store = s
			break
		}
	}
	if q.store == nil && hung {
		return none
	} else if q.store == nil { // the caller knows which stores have stopped
		return status.New(status.NotFound, none.Error())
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
