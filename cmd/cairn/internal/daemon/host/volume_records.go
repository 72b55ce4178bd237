// This file keeps the volume records in this host's stores up to date, for `cairn store rescue`. A command
// that changes one asks for it at once, and waits. The same passes find out which volumes may be compressed.

package host

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	recordPause = 200 * time.Millisecond // between two passes
	recordRetry = time.Second            // doubles with each failure, up to the one that is logged
	recordWait  = time.Second            // for a store, and for the last pass of a stopping host
	recordWarn  = 6                      // failures in a row that are logged

	// A store's last open volume gets a new record when any volume or host changes, at most this often. Every store can
	// then prove a revert of the metadata, and the first one to return keeps it from reusing the IDs on the others.
	witnessEvery = 10 * time.Second

	// If only its chunk map changes, a volume's record rests this long for each chunk times its members. That
	// bounds what the rebuild of a large volume costs the stores and the metadata leader.
	restPerChunk = 50 * time.Microsecond
)

// storeRecords is the state of one store's volume records.
type storeRecords struct {
	added   uint64                // VolumesAdded; belongs to stepStore
	grown   atomic.Bool           // the store may have volumes that are not in known
	known   map[ids.VolumeID]bool // belongs to keep
	calling atomic.Bool

	// These belong to keep.
	witness   ids.VolumeID // its record is rewritten even if it is current; 0 for none
	proof     ids.VolumeID // the last one chosen as witness, which is replaced at once if it is closed or purged
	witnessed time.Time
	proves    time.Time             // a witness that was asked for has a later state of the metadata
	owed      bool                  // a volume or a host has changed since then
	closed    map[ids.VolumeID]bool // known volumes that get no record until they change
}

// lastOpen returns the highest of the volumes that can get a record, or 0.
func (s *storeRecords) lastOpen(volumes iter.Seq[ids.VolumeID]) (last ids.VolumeID) {
	for id := range volumes {
		if !s.closed[id] {
			last = max(last, id)
		}
	}
	return last
}

// volumeRecords tracks the volumes whose records may be outdated.
type volumeRecords struct {
	h     *Host
	wake  chan struct{}
	asked chan recordRequest
	ended chan struct{} // closed when keep takes no more requests

	mu      sync.Mutex // guards these four
	changed map[ids.VolumeID]bool
	hosts   bool // one has changed, or has a new client (client_marks.go)
	resync  bool
	watched uint64

	// These belong to keep.
	due     map[ids.VolumeID]int // with the number of failures
	resting map[ids.VolumeID]recordRest
}

// recordRest delays the next update of a record.
type recordRest struct {
	until   time.Time
	written *pb.Volume // nil if the last update failed before it wrote
}

// covers reports whether a volume's changes can wait.
func (r recordRest) covers(v *pb.Volume) bool {
	strip := func(v *pb.Volume) *pb.Volume {
		v = rescue.Essentials(v)
		v.Revision, v.ChunkCount = 0, 0
		for _, m := range v.Members {
			m.Mark = nil
		}
		return v
	}
	return proto.Equal(strip(r.written), strip(v))
}

func newVolumeRecords(h *Host) *volumeRecords {
	return &volumeRecords{h: h, wake: make(chan struct{}, 1), asked: make(chan recordRequest), ended: make(chan struct{}),
		changed: map[ids.VolumeID]bool{}, due: map[ids.VolumeID]int{}, resting: map[ids.VolumeID]recordRest{}}
}

func (r *volumeRecords) signal() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// notice looks for new volumes in a store. A store gets no records before the first call.
func (r *volumeRecords) notice(s *hostStore) {
	if n := s.VolumesAdded(); n != s.records.added {
		s.records.added = n
		s.records.grown.Store(true)
		r.signal()
	}
}

// follow takes note of changes in the metadata.
func (r *volumeRecords) follow(rep *pb.WatchReply) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watched, r.resync = rep.Revision, r.resync || rep.Resync
	for _, c := range rep.Changes {
		if id := c.GetVolume(); id != 0 {
			r.changed[ids.VolumeID(id)] = true
		}
		r.hosts = r.hosts || c.GetHost() != ""
	}
	if r.resync || r.hosts || len(r.changed) > 0 {
		r.signal()
	}
}

func (r *volumeRecords) keep(ctx context.Context) {
	for announced := false; ctx.Err() == nil; {
		r.pass(ctx)
		if !announced && len(r.due) == 0 && slices.ContainsFunc(r.h.inUse.all(), func(s *hostStore) bool { return s.records.known != nil }) {
			announced = true
			r.h.log.Info("volume records are up to date")
		}
		r.pause(ctx)
	}
	close(r.ended)
	last, cancel := context.WithTimeout(context.Background(), recordWait)
	defer cancel()
	clear(r.resting)
	for _, s := range r.h.stores {
		s.records.grown.Store(r.h.allowsOwnIndex())
	}
	r.pass(last)
}

// pause serves requests until the next pass is due.
func (r *volumeRecords) pause(ctx context.Context) {
	rested := time.After(recordPause)
	var wake chan struct{}
	for {
		select {
		case q := <-r.asked:
			q.done <- r.serve(ctx, q)
		case <-rested:
			if wake = r.wake; len(r.due) > 0 {
				return
			}
		case <-wake:
			return
		case <-ctx.Done():
			return
		}
	}
}

// collect adds to r.due, and returns the volumes that have just changed and the revision of the metadata.
func (r *volumeRecords) collect() (map[ids.VolumeID]bool, uint64) {
	r.mu.Lock()
	changed, hosts, resync, watched := r.changed, r.hosts, r.resync, r.watched
	r.changed, r.hosts, r.resync = map[ids.VolumeID]bool{}, false, false
	r.mu.Unlock()
	for _, s := range r.h.stores {
		if old := s.records.known; s.records.grown.Swap(false) || resync && old != nil {
			s.records.known = map[ids.VolumeID]bool{}
			for id := range s.Volumes() {
				if s.records.known[id] = true; resync || !old[id] {
					changed[id] = true
				}
			}
		}
		maps.DeleteFunc(s.records.closed, func(id ids.VolumeID, _ bool) bool { return changed[id] || !s.records.known[id] })
		rest := witnessEvery - time.Since(s.records.witnessed)
		if !s.records.owed && (hosts || len(changed) > 0) && len(s.records.known) > 0 && r.h.hasEras() {
			if s.records.owed = true; rest > 0 {
				time.AfterFunc(rest, r.signal)
			}
		}
		if s.records.closed[s.records.proof] || s.records.owed && rest <= 0 {
			s.records.witness, s.records.witnessed, s.records.owed = s.records.lastOpen(maps.Keys(s.records.known)), time.Now(), false
			s.records.proof = s.records.witness
			if _, due := r.due[s.records.witness]; !due && s.records.witness != 0 {
				r.due[s.records.witness] = 0
			}
		}
		for id := range changed {
			if _, due := r.due[id]; !due && s.records.known[id] {
				r.due[id] = 0
			}
		}
	}
	return changed, watched
}

// pass updates the records that are due.
func (r *volumeRecords) pass(ctx context.Context) {
	changed, watched := r.collect()
	maps.DeleteFunc(r.resting, func(_ ids.VolumeID, rest recordRest) bool { return time.Now().After(rest.until) })
	for id := range r.due {
		if r.serveWaiting(ctx); ctx.Err() != nil || r.rests(ctx, id, changed[id]) {
			continue
		}
		err := r.update(ctx, id, watched, nil)
		if r.h.retries.Note(retry.Work{Kind: noteRecord, Name: fmt.Sprint("id:", uint64(id))}, err); err == nil {
			delete(r.due, id)
			continue
		}
		r.resting[id] = recordRest{cmp.Or(r.resting[id].until, time.Now()).Add(recordRetry << min(r.due[id], recordWarn-1)), r.resting[id].written}
		if r.due[id]++; r.due[id] == recordWarn {
			r.h.log.Warn("cannot update a volume's record for `cairn store rescue`; will retry", "volume", id, "err", err)
		}
	}
	for _, s := range r.h.stores {
		s.compression.publish(s.records.known)
	}
}

// rests reports whether a volume's update has to wait.
func (r *volumeRecords) rests(ctx context.Context, id ids.VolumeID, changed bool) bool {
	rest, rests := r.resting[id]
	if !rests || !changed {
		return rests
	}
	if now := new(rescue.Record); rest.written != nil {
		if ok, _ := describeVolume(ctx, r.h.meta, id, false, now); ok && rest.covers(now.Volume) { // update reports an error
			return true
		}
	}
	delete(r.resting, id)
	return false
}

// update writes a volume's record to the stores whose record differs from the metadata, or only to one of them.
func (r *volumeRecords) update(ctx context.Context, id ids.VolumeID, watched uint64, only *hostStore) (failed error) {
	rec := &rescue.Record{Time: time.Now(), Watched: watched}
	stored := map[*hostStore]*pb.Volume{}
	for _, s := range r.h.stores {
		if s != only && (only != nil || !s.records.known[id]) || stopped(s) != "" {
			continue
		}
		var b []byte
		if err := callForRecord(s, func() (err error) { b, err = s.VolumeRecord(id); return err }); err != nil {
			failed = err
			continue
		}
		rec.Highest, stored[s] = max(rec.Highest, s.HighestVersion(id)), nil
		if old, err := rescue.Decode(b); err == nil && s.records.witness != id {
			stored[s] = old.Volume
		}
	}
	meta := sameCluster{r.h.meta, r.h.clusterUUID}
	for _, withChunks := range []bool{false, true} {
		if len(stored) == 0 {
			return failed
		}
		if ok, err := describeVolume(ctx, meta, id, withChunks, rec); !ok {
			if err == nil {
				r.noteClosed(id)
			}
			if err == nil && only != nil {
				err = recordPurge(ctx, meta, id, only)
			}
			return err
		}
		for s := range stored {
			s.compression.note(rec.Volume)
		}
		maps.DeleteFunc(stored, func(_ *hostStore, v *pb.Volume) bool { return proto.Equal(v, rec.Volume) })
	}
	if v := rec.Volume; only == nil {
		r.resting[id] = recordRest{time.Now().Add(time.Duration(int(v.ChunkCount)*len(v.Members)) * restPerChunk), v}
	}
	return cmp.Or(writeRecord(rec, slices.Collect(maps.Keys(stored))), failed)
}

// noteClosed has the next pass choose another witness in place of a volume that gets no record.
func (r *volumeRecords) noteClosed(id ids.VolumeID) {
	for _, s := range r.h.stores {
		if s.records.closed == nil {
			s.records.closed = map[ids.VolumeID]bool{}
		}
		if s.records.closed[id] = true; s.records.proof == id {
			r.signal()
		}
	}
}

func writeRecord(rec *rescue.Record, to []*hostStore) (failed error) {
	b, err := rec.Encode()
	if err != nil {
		return err
	}
	for _, s := range to {
		err := callForRecord(s, func() error {
			defer s.SyncSoon()
			return s.SetVolumeRecord(ids.VolumeID(rec.Volume.Id), b)
		})
		if err == nil && s.records.witness == ids.VolumeID(rec.Volume.Id) {
			s.records.witness = 0
		}
		if status.Of(err) != status.NotFound {
			failed = cmp.Or(failed, err)
		}
	}
	return failed
}

// callForRecord calls f, which may wait for a store's disk, and leaves it behind if that hangs.
func callForRecord(s *hostStore, f func() error) error {
	if s.pace() == paceHung || s.records.calling.Swap(true) {
		return errNoResponse
	}
	done := make(chan error, 1)
	go func() {
		err := f()
		s.records.calling.Store(false)
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-time.After(recordWait):
		return errNoResponse
	}
}

// describeVolume fills a record from the metadata. It returns false for a volume that is unknown, or closed after
// a restore of the metadata: its old record is then the better one.
func describeVolume(ctx context.Context, meta querier, id ids.VolumeID, withChunks bool, rec *rescue.Record) (bool, error) {
	ask := func(id uint64, withChunks bool) (*pb.QueryReply, error) {
		return meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprint("id:", id)}, WithRuns: withChunks})
	}
	rep, err := ask(uint64(id), withChunks)
	if status.Of(err) == status.NotFound {
		return false, nil
	}
	if err != nil || rep.Volumes[0].RestoredUnixNs > 0 {
		return false, err
	}
	v := rescue.Essentials(rep.Volumes[0])
	rec.Cluster, rec.Volume, rec.Runs, rec.Moment = rep.ClusterUuid, v, rep.Runs, rep.Moment
	rec.Watched = max(rec.Watched, rep.Revision) // the watch may not have delivered the last change yet

	for v.Origin != nil { // skip parents without chunks, which have no record
		if rep, err = ask(v.Origin.VolumeId, false); err != nil {
			return false, err
		}
		parent, size := rep.Volumes[0], v.Origin.SizeBytes
		if parent.ChunkCount > 0 || parent.RestoredUnixNs > 0 {
			break
		}
		if v.Origin = parent.Origin; v.Origin != nil {
			v.Origin.SizeBytes = min(v.Origin.SizeBytes, size)
		}
	}
	return true, nil
}
