package state

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file applies the survey of a restored volume. While a restored volume is closed, its stores
// know more about it than the metadata does, so none of its data is deleted and its layers do not
// change. When the volume is trusted, what the survey found on the stores (package chunk/survey)
// replaces what the backup recorded.

// postponeBy is how far a closed volume's deadline is extended each time it is reached.
const postponeBy = int64(24 * time.Hour)

// checkOpen refuses to change or build on the layers of a closed volume.
func (a *apply) checkOpen(v *pb.Volume) error {
	if FormatOf(a.kv) < FoundFormat {
		return nil
	}
	return checkTrusted(v)
}

// postpone extends a deadline that was still pending when the backup was made, because the delete
// or shrink may have been undone since. It reports whether it did.
func (a *apply) postpone(v *pb.Volume, due []byte) bool {
	if v.GetRestoredUnixNs() == 0 || FormatOf(a.kv) < FoundFormat {
		return false
	}
	at, later := int64(u64(due[1:])), a.now+postponeBy
	switch {
	case at <= v.RestoredUnixNs:
		return false
	case v.DeletedUnixNs > 0 && v.DeletedUnixNs <= v.RestoredUnixNs && at == v.PurgeUnixNs:
		v.PurgeUnixNs = later
		a.event("volume %s is not purged: it may have been undeleted after the metadata backup; `cairn volume purge id:%d` removes it", v.Name, v.Id)
	case v.DeletedUnixNs == 0 && v.ShrunkFrom > 0 && at == v.UndoUnixNs:
		v.UndoUnixNs = later
	default:
		return false
	}
	a.kv.Delete(due)
	a.kv.Set(key(tDue, uint64(later), v.Id), []byte{})
	put(a.kv, key(tVolume, v.Id), v)
	return true
}

// takeFound updates a volume to match its survey. The caller stores the volume.
func (a *apply) takeFound(v *pb.Volume, f *pb.FoundVolume) error {
	if f.Revision != v.Revision {
		return conflict(v, f.Revision)
	}
	if err := a.checkFound(v, f); err != nil {
		return err
	}
	if f.More {
		a.takeChunks(v, f)
		return nil
	}
	if f.Record != nil {
		a.takeRecord(v, f.Record)
	}
	if f.SizeBytes > v.SizeBytes { // it has grown since, so any shrink is final
		v.SizeBytes, v.ShrunkFrom, v.UndoUnixNs = max(f.SizeBytes, v.ShrunkFrom), 0, 0
	}
	a.takeLayers(v, f)
	a.takeChunks(v, f)
	for _, m := range v.Members {
		if f.Record != nil && !m.InSync {
			m.Late = member(f.Record, m.Store).GetLate()
		}
	}
	if f.Flattened {
		a.forgetOrigin(v)
	}
	if f.WrappedBy != "" {
		v.WasPlain = v.WasPlain || v.WrappedBy == ""
		v.WrappedBy = f.WrappedBy
	}
	v.Revision++
	return nil
}

func (a *apply) checkFound(v *pb.Volume, f *pb.FoundVolume) error {
	bad := func(what string) error {
		return status.Errorf(status.Invalid, "the survey of volume %s has %s: run `cairn volume trust %s` again", v.Name, what, v.Name)
	}
	if len(f.Layers) > LayerLimit(a.kv) || f.SizeBytes > MaxVolumeSize || f.WrappedBy != "" && !validName(f.WrappedBy) {
		return bad("too many layers, an invalid size or an invalid key name")
	}
	if r := f.Record; r != nil && (checkSize(r.SizeBytes) != nil || r.ShrunkFrom > MaxVolumeSize || r.Replicas == 0 || CheckReplicas(r.Replicas) != nil) {
		return bad("a record with an invalid size or replica count")
	}
	for i, l := range f.Layers {
		below := f.Layers[:i]
		switch {
		case l.Id > f.LastLayer || i > 0 && l.Id <= below[i-1].Id:
			return bad("layers out of order")
		case l.HasParent != (i > 0) || l.HasParent && !slices.ContainsFunc(below, func(p *pb.Layer) bool { return p.Id == l.Parent }):
			return bad("a layer without its parent")
		case (l.State == pb.LayerState_LAYER_STATE_OPEN) != (i == len(f.Layers)-1):
			return bad("no single top layer")
		case l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && (!validName(l.Name) || snapshot(&pb.Volume{Layers: below}, l.Name) != nil):
			return bad("an invalid snapshot name")
		}
	}
	for _, c := range f.Chunks {
		regular := slices.DeleteFunc(slices.Clone(c.Stores), func(s []byte) bool { // a late replica stays beside its successor
			return member(v, s).GetLate() != nil || member(f.Record, s).GetLate() != nil
		})
		if c.Id == 0 || len(regular) > int(max(v.Replicas, f.Record.GetReplicas(), uint32(len(ChunkAt(a.kv, v.Id, c.Index).GetStores())))) {
			return bad("a chunk without an id or with too many replicas")
		}
		if slices.ContainsFunc(c.Stores, func(s []byte) bool { return len(s) != len(ids.StoreID{}) || StoreByID(a.kv, s) == nil }) {
			return bad("a chunk on an unknown store")
		}
	}
	return nil
}

func (a *apply) takeLayers(v *pb.Volume, f *pb.FoundVolume) {
	v.LastLayer = max(v.LastLayer, f.LastLayer)
	if len(f.Layers) == 0 {
		return
	}
	before, mayStay := v.Layers, a.layersMayStay(v)
	v.Layers = nil
	for _, l := range f.Layers {
		if l = proto.CloneOf(l); l.CreatedUnixNs == 0 {
			l.CreatedUnixNs = a.now
		}
		l.Kept, l.MayStay = false, mayStay && l.State == pb.LayerState_LAYER_STATE_DELETED // its child may have changed
		if l.State != pb.LayerState_LAYER_STATE_SNAPSHOT {                                 // it was deleted after the backup
			l.Owner, l.Holds = "", nil
		}
		v.Layers, v.Top = append(v.Layers, l), l.Id
	}
	reap(v)
	for _, l := range before {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && snapshot(v, l.Name) == nil {
			a.event("snapshot %s of %s was deleted after the metadata backup", l.Name, v.Name)
		}
	}
}

// takeChunks records the chunks that the survey found, and which members are in sync. Replicas that
// the survey omits do not become orphans, because nothing proves that they were deleted.
func (a *apply) takeChunks(v *pb.Volume, f *pb.FoundVolume) {
	laid := a.trackLayouts(v)
	var replaced []*pb.Chunk
	for _, found := range f.Chunks {
		k := key(tChunk, v.Id, found.Index)
		if old := ChunkAt(a.kv, v.Id, found.Index); old != nil {
			laid.add(old, -1)
			a.kv.Delete(k)
			v.ChunkCount--
			replaced = append(replaced, old)
		}
		if len(found.Stores) == 0 {
			continue
		}
		c := &pb.Chunk{Index: found.Index, Id: found.Id, State: pb.ChunkState_CHUNK_STATE_LIVE, Stores: found.Stores}
		put(a.kv, k, c)
		laid.add(c, 1)
		v.ChunkCount++
		for _, s := range c.Stores {
			a.join(v, s)
			a.kv.Delete(key(tOrphan, s, v.Id, c.Id)) // the chunk has moved back since
		}
		if counter := key(tMeta, "chunk"); c.Id > u64(a.kv.Get(counter)) { // allocated after another restore
			a.kv.Set(counter, put64(c.Id+idGap))
		}
	}
	laid.keep()
	markCharged(v, replaced)
	used := a.storesInUse(v)
	v.Members = slices.DeleteFunc(v.Members, func(m *pb.Member) bool {
		if !used[string(m.Store)] {
			a.kv.Delete(key(tUse, m.Store, v.Id))
		}
		return !used[string(m.Store)]
	})
	for _, m := range v.Members {
		switch in := slices.ContainsFunc(f.InSync, func(id []byte) bool { return bytes.Equal(id, m.Store) }); {
		case in && !m.InSync:
			m.InSync, m.Floor, m.OutUnixNs, m.OutClockNs, m.Older, m.Mark, m.MergeFrom = true, 0, 0, 0, false, nil, 0
			m.Incarnation = StoreByID(a.kv, m.Store).GetIncarnation()
		case !in && m.InSync:
			m.InSync = false
			a.markOutOfSync(v, m)
		case !in: // it may have been in sync after the backup
			a.noteAbsence(v, m)
		}
	}
}
