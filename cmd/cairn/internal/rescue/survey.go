// This file finds the layers and the current replicas of one volume.

package rescue

import (
	"context"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// level is one of the volumes that an image consists of: the one that is rescued, or a parent.
type level struct {
	*Record
	stores  *Stores
	holders []*source   // the members, and other stores with data of it
	newest  ids.Version // on any of them
	layers  []*pb.Layer // by ID; the last is the top
	chunks  map[uint32]*chunk
	doubts  []string

	chain map[ids.LayerID]bool // the layers that the image shows
	end   uint64               // the image shows nothing of it from this offset on
	ring  *cipher.Ring
	keyed bool // a key was needed for ring
}

// chunk is a chunk and the stores that determine its content.
type chunk struct {
	id      ids.ChunkID
	current []*source
	unsure  bool // no store is known to have all its flushed writes
}

func (l *level) id() ids.VolumeID { return ids.VolumeID(l.Volume.Id) }

func (l *level) doubt(format string, args ...any) {
	l.doubts = append(l.doubts, fmt.Sprintf(format, args...))
}

// Versions implements survey.BlockLister.
func (l *level) Versions(st *survey.Store, chunk uint64, layer uint32) ([]uint64, error) {
	return l.stores.store(st.ID[:]).index.SurveyBlocks(l.id(), ids.ChunkID(chunk), ids.LayerID(layer))
}

// survey compares a record with the stores, as `cairn volume trust` does with a backup of the metadata.
func (s *Stores) survey(ctx context.Context, r *recorded) (*level, error) {
	l := &level{Record: r.Record, stores: s, doubts: slices.Clone(r.doubts), chunks: map[uint32]*chunk{}}
	v := proto.CloneOf(r.Volume)
	v.WrappedBy = "any" // keeps a header that is newer than the record
	if r.Time.IsZero() {
		l.doubt("it has no record, so its size, its stores and any parent are unknown")
	}
	if v.Recovered != nil {
		l.doubt("it was recovered from outdated replicas, and has not been trusted since")
	}
	if len(r.Runs) == 0 && v.ChunkCount > 0 && v.CutUpto > 0 {
		v.CutUpto = 0
		l.doubt("its chunk map is too large for its record, so data that a shrink has discarded may reappear")
	}
	in := survey.Input{Volume: v, Chunks: r.Chunks(), BackupEpoch: ids.Epoch(v.Epoch), Blocks: l}
	if err := l.addStores(ctx, &in); err != nil {
		return nil, err
	}
	l.checkChunks(&in)
	l.checkMembers(&in)
	res, err := survey.Reconcile(in)
	if err != nil && !in.Force {
		l.doubt("a chunk was being moved or removed, and no store is known to have all of it")
		in.Force = true
		res, err = survey.Reconcile(in)
	}
	if err != nil {
		return nil, status.Errorf(status.Corrupt, "the stores do not show how the snapshots of volume %s are related: add its other stores, or leave out outdated ones", v.Name)
	}
	l.adopt(&in, res.Found)
	return l, nil
}

// addStores lists what the stores have of the volume.
func (l *level) addStores(ctx context.Context, in *survey.Input) error {
	s := l.stores
	has := make([]*pb.StoreSurvey, len(s.all))
	err := s.each(func(i int, src *source) (err error) {
		has[i], err = src.index.Survey(l.id(), 0)
		for all := has[i]; err == nil && all.GetMore() && ctx.Err() == nil; {
			var page *pb.StoreSurvey
			page, err = src.index.Survey(l.id(), ids.ChunkID(all.Chunks[len(all.Chunks)-1].Id))
			all.Chunks, all.More = append(all.Chunks, page.GetChunks()...), page.GetMore()
		}
		return err
	})
	if err != nil {
		return err
	}
	for _, name := range s.absent(in.Volume) {
		l.doubt("%s is missing, and may have newer data", name)
		in.Force = true
	}
	for i, src := range s.all {
		state := src.index.State()
		member := slices.ContainsFunc(in.Volume.Members, func(m *pb.Member) bool { return s.store(m.Store) == src })
		if !member && has[i] == nil {
			continue
		}
		if !member && src.ClusterUUID != s.cluster {
			l.doubt("%s is not used, because it has no cluster ID and may belong to another cluster", src.Path)
			continue
		}
		l.holders = append(l.holders, src)
		if member || in.Force || state.Sealed[l.id()] >= in.BackupEpoch { // otherwise it has only orphans
			in.Stores = append(in.Stores, &survey.Store{ID: src.ID, Domain: src.ID.String(), Incarnation: uint64(state.Incarnation), Has: has[i]})
		}
	}
	return ctx.Err()
}

// checkChunks finds the newest write, and the chunks that the survey will have to leave out.
func (l *level) checkChunks(in *survey.Input) {
	placed, unplaced := map[uint64]bool{}, map[uint64]bool{}
	for _, c := range in.Chunks {
		placed[c.Id] = true
	}
	for _, st := range in.Stores {
		for _, c := range st.Has.GetChunks() {
			for _, layer := range c.Layers {
				l.newest = max(l.newest, ids.Version(layer.Newest))
			}
			if c.Index != nil {
				placed[c.Id] = true
				delete(unplaced, c.Id)
			} else if !placed[c.Id] && len(c.Layers) > 0 && c.Id > in.Volume.CutUpto {
				unplaced[c.Id] = true
			}
		}
	}
	if len(unplaced) > 0 {
		l.doubt("chunks are left out, because their offsets are unknown: %d", len(unplaced))
	}
}

// checkMembers takes the members out of sync that may have lost writes, or are older copies of themselves.
func (l *level) checkMembers(in *survey.Input) {
	for _, m := range in.Volume.Members {
		src := l.stores.store(m.Store)
		if src == nil {
			in.Stores = append(in.Stores, &survey.Store{ID: ids.StoreID(m.Store), Silent: true})
			continue
		}
		state := src.index.State()
		sealed, holds := state.Sealed[l.id()]
		if !holds && m.InSync {
			l.doubt("%s should have a replica and has none: the volume was purged, or that is an older copy of the store", src.Path)
		}
		if state.Damage != "" || uint64(state.Incarnation) != m.Incarnation || state.LastLSN < m.Mark.GetLsn() || sealed < l.newest.Epoch() {
			m.InSync, m.Older = false, true
		}
	}
}

// adopt takes the layers and the chunk map from the result of a survey.
func (l *level) adopt(in *survey.Input, found *pb.FoundVolume) {
	if l.layers = found.Layers; l.layers == nil {
		l.layers = in.Volume.Layers
	}
	if l.layers == nil {
		l.layers = []*pb.Layer{{Id: in.Volume.Top}}
	}
	inSync := map[string]bool{}
	for _, id := range found.InSync {
		inSync[string(id)] = true
	}
	byIndex := map[uint32]*pb.Chunk{}
	for _, c := range slices.Concat(in.Chunks, found.Chunks) {
		if old := byIndex[c.Index]; old != nil && old.Id != c.Id {
			l.doubt("it was shrunk after its record was written")
		}
		byIndex[c.Index] = c
	}
	for index, c := range byIndex {
		out := &chunk{id: ids.ChunkID(c.Id)}
		for _, id := range c.Stores {
			if src := l.stores.store(id); src != nil && inSync[string(id)] {
				out.current = append(out.current, src)
			}
		}
		if out.current == nil && len(c.Stores) > 0 {
			out.current, out.unsure = l.holders, true
		}
		l.chunks[index] = out
	}
}
