// This file puts the image of a volume or snapshot together from the volume and its parents.

package rescue

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Image is a volume or snapshot that is ready to be read.
type Image struct {
	Size   uint64
	levels []*level // the volume, and then its parents
}

// Image prepares VOLUME or VOLUME@SNAPSHOT for reading. It invalidates earlier images of these stores.
func (s *Stores) Image(ctx context.Context, name string, keys Keys) (*Image, error) {
	name, snapshot, frozen := strings.Cut(name, "@")
	v, err := s.find(name)
	if err != nil {
		return nil, err
	}
	var selected []ids.VolumeID
	for _, r := range s.lineage(v) {
		selected = append(selected, ids.VolumeID(r.Volume.Id))
	}
	if err := s.each(func(_ int, src *source) error { return src.index.Select(selected) }); err != nil {
		return nil, err
	}
	l, err := s.survey(ctx, v)
	if err != nil {
		return nil, err
	}
	if !frozen {
		err = l.showTop()
	} else if !l.showSnapshot(func(x *pb.Layer) bool { return x.Name == snapshot }) {
		err = status.Errorf(status.NotFound, "volume %s has no snapshot %q, or it was deleted: list the snapshots by giving only the stores", name, snapshot)
	} else if !slices.ContainsFunc(v.Volume.Layers, func(x *pb.Layer) bool { return x.Name == snapshot }) {
		l.doubt("snapshot %s is not in its record, and may be incomplete", snapshot)
	}
	if err != nil {
		return nil, err
	}
	if l.end == 0 {
		return nil, status.Errorf(status.NotFound, "volume %s has no record, and no data whose offset is known: add the other stores, or restore the metadata", name)
	}
	im := &Image{Size: l.end, levels: []*level{l}}
	if err := im.addParents(ctx, s.lineage(v)[1:]); err != nil {
		return nil, err
	}
	for _, l := range im.levels {
		if err := l.unlock(ctx, keys); err != nil {
			return nil, err
		}
	}
	return im, nil
}

func (im *Image) addParents(ctx context.Context, parents []*recorded) error {
	l := im.levels[0]
	for _, r := range parents {
		p, err := l.stores.survey(ctx, r)
		if err != nil {
			return err
		}
		origin := l.Volume.Origin
		if p.Volume.ChunkBytes != l.Volume.ChunkBytes || !p.showSnapshot(func(x *pb.Layer) bool { return x.Id == origin.Layer }) {
			break
		}
		p.end = min(l.end, origin.SizeBytes)
		im.levels, l = append(im.levels, p), p
	}
	if origin := l.Volume.Origin; origin != nil {
		l.doubt("these stores do not have its parent %s, whose data reads as zeros", l.stores.parentName(origin))
	}
	return nil
}

// show selects a layer and its ancestors.
func (l *level) show(top *pb.Layer) {
	l.chain = map[ids.LayerID]bool{ids.LayerID(top.Id): true}
	for _, x := range slices.Backward(l.layers) {
		if l.chain[ids.LayerID(x.Id)] && x.HasParent {
			l.chain[ids.LayerID(x.Parent)] = true
		}
	}
}

func (l *level) showSnapshot(match func(*pb.Layer) bool) bool {
	for _, x := range l.layers {
		if x.State == pb.LayerState_LAYER_STATE_SNAPSHOT && match(x) {
			l.show(x)
			l.end = x.SizeBytes
			return true
		}
	}
	return false
}

// showTop selects the volume's last state. Unlike that of a snapshot, its size is known only from an up-to-date record.
func (l *level) showTop() error {
	v, top := l.Volume, l.layers[len(l.layers)-1]
	l.show(top)
	l.end = max(v.SizeBytes, l.sizeBelow(top))
	if v.Unfinished || strings.HasPrefix(v.Owner, "task:") {
		l.doubt("an import or a restore was still writing it: rescue a snapshot, if it has one")
	}
	if !l.Time.IsZero() && (top.Id > v.LastLayer || l.newest.Epoch() > ids.Epoch(v.Epoch)) {
		l.doubt("its record predates its last attach, snapshot or rollback, so its size may be wrong")
	}
	for index, c := range l.chunks {
		start := uint64(index) * v.ChunkBytes
		if start+v.ChunkBytes <= l.end || index >= uint32(ids.HeaderChunk) {
			continue
		}
		hidden := max(start, v.SizeBytes) - start
		blocks, err := l.locate(c, ids.Block(hidden/ids.BlockSize), int((v.ChunkBytes-hidden)/ids.BlockSize))
		if err != nil {
			return err
		}
		if slices.ContainsFunc(blocks, func(b block) bool { return b.Version > l.Highest }) {
			l.end = max(start+v.ChunkBytes, v.ShrunkFrom)
		}
	}
	if l.end > v.SizeBytes && !l.Time.IsZero() {
		l.doubt("it has grown since its record was written, and the image's size is an estimate")
	}
	return nil
}

// sizeBelow returns the size of the snapshot below a layer. A volume is never smaller than that.
func (l *level) sizeBelow(top *pb.Layer) uint64 {
	for _, x := range l.Volume.Layers {
		if top.HasParent && x.Id == top.Parent && x.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			return x.SizeBytes
		}
	}
	return 0
}

// doubts lists why the image may be wrong, apart from its ranges. Reading can add to them.
func (im *Image) doubts() []string {
	all := []string{}
	for _, l := range im.levels {
		for _, d := range slices.Concat(l.doubts, damageOf(l.holders)) {
			if d = fmt.Sprintf("volume %s: %s", l.Volume.Name, d); !slices.Contains(all, d) {
				all = append(all, d)
			}
		}
	}
	return all
}
