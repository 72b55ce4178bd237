// This file serves the commands that wait for a volume's record (meta/client).

package host

import (
	"context"
	"errors"
	"maps"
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
	at    time.Time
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
	if q.id == 0 {
		return r.witness(ctx, q, watched)
	}
	return r.update(ctx, q.id, watched, q.store)
}

var errNoOpenVolume = errors.New("the store has no volume that can get a record")

// witness rewrites the record of a store's last open volume. One write serves all requests from before it.
func (r *volumeRecords) witness(ctx context.Context, q recordRequest, watched uint64) error {
	s := &q.store.records
	for volumes := q.store.Volumes(); !q.at.Before(s.proves); {
		id, began := s.lastOpen(maps.Keys(volumes)), time.Now()
		if s.witness, s.proof = id, id; id == 0 {
			return errNoOpenVolume
		}
		switch err := r.update(ctx, id, watched, q.store); {
		case err != nil:
			return err
		case s.closed[id]:
		case s.witness == id:
			return status.Errorf(status.Unavailable, "store %s has stopped, or has just dropped volume %d", q.store.ID().Short(), id)
		default:
			s.proves = began
		}
	}
	return nil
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

// await returns once the current record of a volume is durable on one of this host's stores. Volume 0 asks for a witness.
func (r *volumeRecords) await(ctx context.Context, id ids.VolumeID) error {
	failed := status.Errorf(status.NotFound, "host %s has no running store with the volume", r.h.cfg.Name) // the caller knows which have stopped
	for _, s := range r.h.stores {
		if s.pace() == paceHung {
			failed = status.Errorf(status.Unavailable, "a store of host %s does not respond", r.h.cfg.Name)
		} else if r.h.allowsOwnIndex() && (id == 0 || s.Holds(id)) && stopped(s) == "" {
			if err := r.awaitOn(ctx, s, id); err == nil || id != 0 {
				return err
			} else if err != errNoOpenVolume {
				failed = err
			}
		}
	}
	return failed
}

func (r *volumeRecords) awaitOn(ctx context.Context, s *hostStore, id ids.VolumeID) error {
	stopping := status.Errorf(status.Unavailable, "host %s is stopping", r.h.cfg.Name)
	q := recordRequest{id: id, store: s, at: time.Now(), done: make(chan error, 1)}
	select {
	case r.asked <- q:
	case <-r.ended:
		return stopping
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
	case <-s.Synced():
		return nil
	case <-r.ended:
		return stopping
	case <-ctx.Done():
		return ctx.Err()
	}
}
