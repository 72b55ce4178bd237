// This file lets the newest volume record on the stores take the place of the backup.
//
// A record is the volume's row and chunk map as a host last saw them. It has what the data does not show: the size, an
// undone shrink, the names of snapshots, and a rollback after which nothing was written.

package survey

import (
	"bytes"
	"cmp"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Record is one store's record of a volume.
type Record struct {
	Volume *pb.Volume
	Chunks []*pb.Chunk // nil if the map was too large for the record
	Moment *pb.Moment  // nil if it was written before state version 9
	Lost   bool        // the metadata has never been at that moment
}

// Newest returns the latest of some records of one volume, or nil.
func Newest(records []*Record) *Record {
	if len(records) == 0 {
		return nil
	}
	return slices.MaxFunc(records, func(a, b *Record) int {
		return cmp.Or(cmp.Compare(a.Moment.GetEra(), b.Moment.GetEra()), cmp.Compare(a.Moment.GetClockNs(), b.Moment.GetClockNs()), compareRows(a.Volume, b.Volume))
	})
}

// compareRows orders the rows of one history. Within one revision the size only grows.
func compareRows(a, b *pb.Volume) int {
	return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.LastLayer, b.LastLayer),
		cmp.Compare(a.SizeBytes, b.SizeBytes), cmp.Compare(a.ChunkCount, b.ChunkCount))
}

// Newer returns the newest record if it is newer than the backup, or else nil.
func (in *Input) Newer() *Record {
	v, r := in.Volume, Newest(in.Records)
	backup := &pb.Volume{Revision: in.BackupRevision, Epoch: uint32(in.BackupEpoch), LastLayer: v.LastLayer, SizeBytes: v.SizeBytes, ChunkCount: v.ChunkCount}
	switch {
	case r == nil:
		return nil
	case r.Moment == nil && compareRows(r.Volume, backup) > 0:
		return r
	case r.Moment != nil && (r.Lost || r.Volume.Revision > backup.Revision): // the latter for a volume that was recreated from it
		return r
	}
	return nil
}

// checkRecords refuses a volume whose records show that no survey can give its data.
func (s *survey) checkRecords() error {
	r := Newest(s.Records)
	switch {
	case r == nil || s.Force:
	case s.OriginGone && r.Volume.Origin != nil:
		return s.refuse("it still reads from a snapshot that cannot be found; start all hosts, or use --force to have that data read as zeros")
	case !r.Lost && slices.ContainsFunc(s.Records, func(o *Record) bool { return o.Lost && o.Volume.Revision>>32 == r.Volume.Revision>>32 }): // no closing lies between them
		return s.refuse("it was used after the metadata went back in time, while a store with other changes was away; " +
			"copy each side from its own stores with `cairn store rescue`, or use --force to go on with the later one")
	case s.Newer() == nil:
	case strings.HasPrefix(r.Volume.Owner, "standby:") && s.Volume.Owner == "":
		return s.refuse("it had become a standby, so another cluster may be using it; remove it, or use --force to make it active here, " +
			"and then `cairn standby demote --force` before anything starts it")
	case strings.HasPrefix(r.Volume.Owner, "task:") && !s.KnownUnfinished:
		return s.refuse("a task was still writing it, so it may be incomplete; remove it, or use --force to open it as it is")
	case r.Chunks == nil && r.Volume.ChunkCount > 0 && r.Volume.CutUpto != s.Volume.CutUpto:
		return s.refuse("it was shrunk, and its chunk map is too large for its record; restore a newer backup, or use --force, after which discarded data may reappear")
	}
	return nil
}

// startFrom replaces the backup's row and chunk map with a record's.
func (s *survey) startFrom(r *Record) {
	old, v, rec := s.Volume, proto.CloneOf(s.Volume), proto.CloneOf(r.Volume)
	v.SizeBytes, v.ShrunkFrom, v.Replicas, v.Top, v.LastLayer, v.Layers = rec.SizeBytes, rec.ShrunkFrom, rec.Replicas, rec.Top, rec.LastLayer, rec.Layers
	for i, l := range v.Layers { // a record omits descriptions, the holds of tasks and policies, and all owners but a rollback, whose snapshot a user can take over
		if b := s.backupLayer(l.Id); b != nil && b.State == l.State && b.Name == l.Name && (b.Owner != state.OwnerRollback || l.Owner == b.Owner) {
			v.Layers[i] = proto.CloneOf(b)
			v.Layers[i].HasParent, v.Layers[i].Parent = l.HasParent, l.Parent
			holds := slices.Concat(l.Holds, slices.DeleteFunc(v.Layers[i].Holds, func(h string) bool { return slices.Contains(l.Holds, h) }))
			v.Layers[i].Holds = holds[:min(len(holds), state.MaxHolds)] // the records of 1.2.0 have none
		}
	}
	s.Volume = v
	s.OriginGone = s.OriginGone || old.Origin != nil && rec.Origin == nil && rec.CutUpto != old.CutUpto // the parent would fill what was cut off
	if r.Chunks == nil && rec.ChunkCount > 0 {
		return
	}
	s.Stores = slices.Clone(s.Stores)
	for _, m := range rec.Members {
		st := s.store(m.Store)
		if st == nil { // its host was added after the backup, and has not started
			s.Stores = append(s.Stores, &Store{ID: ids.StoreID(m.Store), Host: m.Host, Silent: true})
			continue
		}
		since := memberOf(old, st) // its store has registered after the backup, and was found wanting
		if m.Incarnation != st.Incarnation || since.GetOlder() && since.OutUnixNs >= old.RestoredUnixNs {
			m.InSync, m.Older = false, true
		}
	}
	v.Members, v.CutUpto, s.Chunks, s.BackupEpoch = rec.Members, rec.CutUpto, r.Chunks, ids.Epoch(rec.Epoch)
}

func (in *Input) store(id []byte) *Store {
	for _, st := range in.Stores {
		if bytes.Equal(st.ID[:], id) {
			return st
		}
	}
	return nil
}

// finishFrom turns a result that is relative to a record into one that is relative to the backup.
func (s *survey) finishFrom(r *Record, backup *Input) {
	f, old, rec := s.Found, backup.Volume, r.Volume
	if f.Layers == nil {
		f.Layers = s.Volume.Layers
	}
	f.LastLayer, f.Chunks = max(f.LastLayer, old.LastLayer), changedChunks(backup, slices.Concat(s.Chunks, f.Chunks))
	if s.Header == nil && rec.WrappedBy != old.WrappedBy {
		f.WrappedBy = rec.WrappedBy
	}
	grown := rec.ShrunkFrom == 0 && rec.SizeBytes >= max(old.SizeBytes, old.ShrunkFrom)
	same := rec.SizeBytes == old.SizeBytes && rec.ShrunkFrom == old.ShrunkFrom
	if r.Moment != nil || !grown && !same || s.Volume.CutUpto != old.CutUpto || rec.Replicas != old.Replicas { // otherwise state version 8 will do
		f.Record = &pb.Volume{SizeBytes: rec.SizeBytes, ShrunkFrom: rec.ShrunkFrom, UndoUnixNs: rec.UndoUnixNs, CutUpto: s.Volume.CutUpto, Origin: rec.Origin,
			Replicas: rec.Replicas, Revision: rec.Revision, Epoch: rec.Epoch, Recovered: rec.Recovered, History: rec.History,
			Members: slices.DeleteFunc(slices.Clone(rec.Members), func(m *pb.Member) bool { return m.Late == nil })}
		if r.Moment != nil { // release 1.2.0 records neither
			f.Record.CreatedUnixNs, f.Record.Tags, f.Record.SharedWith = rec.CreatedUnixNs, rec.Tags, rec.SharedWith
		}
	}
	s.noteRecord(old, s.Volume)
}

// changedChunks returns the difference between the backup's chunk map and another, in which later entries replace earlier ones.
func changedChunks(backup *Input, chunks []*pb.Chunk) (changed []*pb.Chunk) {
	old, now := map[uint32]*pb.Chunk{}, map[uint32]*pb.Chunk{}
	for _, c := range backup.Chunks {
		old[c.Index], now[c.Index] = c, &pb.Chunk{Index: c.Index, Id: c.Id}
	}
	for _, c := range chunks {
		registered := slices.DeleteFunc(slices.Clone(c.Stores), func(id []byte) bool { return backup.store(id) == nil })
		now[c.Index] = &pb.Chunk{Index: c.Index, Id: c.Id, Stores: registered}
	}
	for _, index := range slices.Sorted(maps.Keys(now)) {
		c, was := now[index], old[index]
		if len(c.Stores)+len(was.GetStores()) > 0 && (c.Id != was.GetId() || !slices.EqualFunc(c.Stores, was.GetStores(), bytes.Equal)) {
			changed = append(changed, c)
		}
	}
	return changed
}

// noteRecord describes how a record differs from the backup.
func (s *survey) noteRecord(old, v *pb.Volume) {
	switch {
	case v.ShrunkFrom > 0 && (v.ShrunkFrom != old.ShrunkFrom || v.SizeBytes != old.SizeBytes):
		s.note("it was shrunk to %s after the backup, which can be undone for at least a day", ids.FormatSize(v.SizeBytes))
	case v.SizeBytes != old.SizeBytes:
		s.note("its size has changed to %s after the backup", ids.FormatSize(v.SizeBytes))
	}
	has := func(v *pb.Volume, l *pb.Layer) bool {
		return slices.ContainsFunc(v.Layers, func(o *pb.Layer) bool { return o.Id == l.Id && o.State == pb.LayerState_LAYER_STATE_SNAPSHOT })
	}
	for _, l := range old.Layers {
		if has(old, l) && !has(v, l) {
			s.note("snapshot %s was deleted after the backup", l.Name)
		}
	}
	for _, l := range v.Layers {
		if has(v, l) && !has(old, l) {
			s.note("snapshot %s was taken after the backup", l.Name)
		}
	}
}
