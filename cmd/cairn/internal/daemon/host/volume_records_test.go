package host

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type volumeRows map[string]*pb.Volume

func (rows volumeRows) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	if v := rows[q.GetVolume()]; v != nil {
		return &pb.QueryReply{Volumes: []*pb.Volume{proto.CloneOf(v)}}, nil
	}
	return nil, status.Errorf(status.NotFound, "no such volume")
}

func TestRecordIsKeptAfterARestoreOfTheMetadata(t *testing.T) {
	for _, id := range []ids.VolumeID{1, 2} {
		if ok, err := describeVolume(t.Context(), volumeRows{"id:1": {RestoredUnixNs: 1}}, id, true, &rescue.Record{}); ok || err != nil {
			t.Errorf("volume %d gets a new record: %v, %v", id, ok, err)
		}
	}
}

func TestRecordSkipsParentsWithoutChunks(t *testing.T) {
	rows := volumeRows{
		"id:1": {ChunkCount: 1, Origin: &pb.Origin{VolumeId: 4}},
		"id:2": {Origin: &pb.Origin{VolumeId: 1, Layer: 7, SizeBytes: 20}},
		"id:3": {Origin: &pb.Origin{VolumeId: 2, SizeBytes: 10}},
		"id:4": {},
	}
	for id, want := range map[ids.VolumeID]*pb.Origin{1: nil, 3: {VolumeId: 1, Layer: 7, SizeBytes: 10}} {
		var rec rescue.Record
		if ok, err := describeVolume(t.Context(), rows, id, true, &rec); !ok || !proto.Equal(rec.Volume.Origin, want) {
			t.Errorf("volume %d: %v: %v", id, rec.Volume, err)
		}
	}
}

func TestOnlyChangesOfTheChunkMapWait(t *testing.T) {
	rest := recordRest{written: &pb.Volume{Members: []*pb.Member{{}}}}
	for _, v := range []*pb.Volume{{Name: "new"}, {SizeBytes: 1}, {Top: 1}, {Epoch: 1}, {Members: []*pb.Member{{}}}, {Revision: 1, ChunkCount: 1}} {
		v.Members = append(v.Members, &pb.Member{Mark: &pb.ReplicaMark{Lsn: 1}})
		if waits := rest.covers(v); waits != (v.Revision == 1) {
			t.Errorf("%v waits: %v", v, waits)
		}
	}
}

// A power cut may follow at once. Several commands make it unlikely that the background's pass has come first.
func TestCommandReturnsOnceAStoreHasItsRecord(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.host(s.config("host-1", 1, s.path("disk")))
	s.write("host-1")
	s.must(client.TellHost(t.Context(), s.admin, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "v", Force: true}))
	eventually(t, "the host keeps records", h.allowsOwnIndex)
	store, watched := h.inUse.all()[0], uint64(0)
	for i, cmd := range []*pb.Command{
		{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: "v", SizeBytes: 128 << 20}}},
		{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "v", Name: "w"}}},
		{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "w", KeepSeconds: 3600}}},
		{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: "w", Name: "x"}}},
	} {
		before := store.Position().Written
		res, err := s.admin.Do(t.Context(), cmd)
		s.must(err)
		b, err := store.VolumeRecord(ids.VolumeID(res.Volume.Id))
		s.must(err)
		rec, err := rescue.Decode(b)
		s.must(err)
		if v := rec.Volume; v.Name != res.Volume.Name || v.SizeBytes != res.Volume.SizeBytes || v.DeletedUnixNs != res.Volume.DeletedUnixNs {
			t.Errorf("command %d: the record is %v", i, v)
		}
		if rec.Watched <= watched || store.Position().Durable <= before {
			t.Errorf("command %d: revision %d after %d, and the log is at %+v after %d", i, rec.Watched, watched, store.Position(), before)
		}
		watched = rec.Watched
	}
	s.must(h.Close())
	_, err := s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "x", Name: "y"}}})
	if !errors.Is(err, client.ErrUnrecorded) {
		t.Errorf("a rename while the only host is down: %v", err)
	}
	_, err = s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: "y", KeepSeconds: 3600}}})
	s.must(err)
}

// purgedVolumes is metadata that has purged the volumes below an ID.
type purgedVolumes uint64

func (below purgedVolumes) Query(_ context.Context, q *pb.QueryRequest) (*pb.QueryReply, error) {
	return &pb.QueryReply{Gone: slices.DeleteFunc(q.GetGone().VolumeIds, func(id uint64) bool { return id >= uint64(below) })}, nil
}

func TestPurgeIsRecordedBeforeTheDataIsDropped(t *testing.T) {
	o := &oneStore{t: t, dir: t.TempDir()}
	o.open()
	defer o.close()
	o.write()
	if err := writeRecord(&rescue.Record{Volume: &pb.Volume{Id: 1, Name: "db", ChunkBytes: ids.DefaultChunkBytes}}, []*hostStore{o.store}); err != nil {
		t.Fatal(err)
	}
	for _, below := range []purgedVolumes{1, 2} {
		failed := recordPurge(t.Context(), below, 1, o.store)
		b, unread := o.store.VolumeRecord(1)
		rec, err := rescue.Decode(b)
		if err = errors.Join(failed, unread, err); err != nil || (rec.Volume.DeletedUnixNs > 0) != (below == 2) {
			t.Errorf("volumes below %d are purged, and the record is %v: %v", below, rec, err)
		}
	}
}

// The store's last volume is one that gets no record, and the first attempt at the one before it fails.
func TestWitnessIsWrittenDespiteClosedVolumeAndFailure(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	h := s.host(s.config("host-1", 1, s.path("disk")))
	s.write("host-1")
	eventually(t, "the host keeps records", func() bool { return h.stateVersion.Load() >= state.RevertFormat })
	v, err := s.admin.Volume(t.Context(), "v")
	s.must(err)
	id, used := ids.VolumeID(v.Id), h.inUse.all()[0]
	s.must(h.records.await(t.Context(), id))
	eventually(t, "the host's own records pause", func() bool { return !used.records.calling.Swap(true) })

	store := &hostStore{Store: used.Store}
	r := newVolumeRecords(&Host{cfg: h.cfg, log: h.log, meta: h.meta})
	r.h.inUse.add(store)
	r.h.stateVersion.Store(state.RevertFormat)
	store.records.known = map[ids.VolumeID]bool{id: true, id + 1: true}
	witnesses := func(revision uint64, first func()) {
		t.Helper()
		store.records.witnessed, r.changed[id+2], r.watched = time.Time{}, true, revision
		first()
		clear(r.resting)
		r.pass(t.Context())
		b, err := store.VolumeRecord(id)
		s.must(err)
		if rec, err := rescue.Decode(b); err != nil || rec.Watched != revision {
			t.Errorf("the record is not that of revision %d: %v", revision, err)
		}
	}
	witnesses(1<<40, func() { r.pass(t.Context()) })
	witnesses(1<<40+1, func() { // the proof is purged, long before the next one is due
		store.records.witnessed, store.records.proof = time.Now().Add(time.Hour), id+1
		r.noteClosed(id + 1)
	})
	delete(store.records.known, id+1)
	witnesses(1<<41, func() { // the change comes too soon after the last one
		store.records.witnessed = time.Now().Add(time.Hour)
		r.pass(t.Context())
		store.records.witnessed = time.Time{}
	})
	witnesses(1<<42, func() {
		r.collect()
		cancelled, cancel := context.WithCancel(t.Context())
		if cancel(); r.update(cancelled, id, 0, nil) == nil {
			t.Error("the first attempt has not failed")
		}
	})
}
