// This file has helpers for a volume's tree of layers and a clone's chain of ancestors.

package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func layer(v *pb.Volume, id uint32) *pb.Layer {
	for _, l := range v.Layers {
		if l.Id == id {
			return l
		}
	}
	return nil
}

func snapshot(v *pb.Volume, name string) *pb.Layer {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == name {
			return l
		}
	}
	return nil
}

// children returns the direct children of a layer.
func children(v *pb.Volume, id uint32) (out []*pb.Layer) {
	for _, l := range v.Layers {
		if l.HasParent && l.Parent == id {
			out = append(out, l)
		}
	}
	return out
}

// materialize records the implicit first layer of a volume.
func materialize(v *pb.Volume) {
	if len(v.Layers) == 0 {
		v.Layers = []*pb.Layer{{Id: v.Top, State: pb.LayerState_LAYER_STATE_OPEN, CreatedUnixNs: v.CreatedUnixNs}}
	}
}

// growLayer adds a new top layer above parent.
func (a *apply) growLayer(v *pb.Volume, parent uint32) error {
	if v.LastLayer == 1<<32-1 {
		return status.Errorf(status.TooBig, "volume %s has used all its layer numbers: copy it to a new volume", v.Name)
	}
	v.LastLayer++
	v.Top = v.LastLayer
	v.Layers = append(v.Layers, &pb.Layer{Id: v.Top, HasParent: true, Parent: parent, State: pb.LayerState_LAYER_STATE_OPEN, CreatedUnixNs: a.now})
	a.releaseKept(v)
	return nil
}

// giveUpOpen deletes all open layers except the top. They are no longer written to, and were never
// confirmed as complete.
func giveUpOpen(v *pb.Volume) {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top {
			closeLayer(v, l, pb.LayerState_LAYER_STATE_DELETED)
			l.MayStay = l.HasParent && layer(v, l.Parent).MayStay // so that a move down that has begun is finished
		}
	}
	reap(v)
}

// reap removes deleted layers that have no children.
func reap(v *pb.Volume) {
	for again := true; again; {
		again = false
		v.Layers = slices.DeleteFunc(v.Layers, func(l *pb.Layer) bool {
			gone := !again && l.State == pb.LayerState_LAYER_STATE_DELETED && len(children(v, l.Id)) == 0
			again = again || gone
			return gone
		})
	}
}

// ancestors returns a clone's chain of parents, nearest first.
func ancestors(kv KV, v *pb.Volume) (out []*pb.Origin) {
	for v != nil && v.Origin != nil {
		out = append(out, v.Origin)
		v = VolumeByID(kv, v.Origin.VolumeId)
	}
	return out
}

// Origins returns the ancestors that a clone reads through, nearest first, with their chunk maps.
func Origins(kv KV, v *pb.Volume) (out []*pb.OriginState) {
	for _, o := range ancestors(kv, v) {
		out = append(out, &pb.OriginState{Volume: VolumeByID(kv, o.VolumeId), Layer: o.Layer, SizeBytes: o.SizeBytes, Chunks: Chunks(kv, o.VolumeId)})
	}
	return out
}

// LayersOf returns the layers of the given volumes, for stores. It omits a volume that does not
// exist or never had a snapshot. It also omits a closed volume, whose stores may have layers that
// the backup does not list.
func LayersOf(kv KV, volumes []uint64) (out []*pb.VolumeLayers) {
	for _, id := range volumes {
		v := VolumeByID(kv, id)
		if v == nil || len(v.Layers) == 0 || v.RestoredUnixNs > 0 {
			continue
		}
		out = append(out, LayerList(v))
	}
	return out
}

// LayerList returns a volume's layers in the form that stores need, ordered by id.
func LayerList(v *pb.Volume) *pb.VolumeLayers {
	l := &pb.VolumeLayers{VolumeId: v.Id, Last: v.LastLayer}
	for _, x := range v.Layers {
		ref := &pb.LayerRef{Id: x.Id, ParentDistance: x.Id + 1}
		if x.HasParent {
			ref.ParentDistance = x.Id - x.Parent
		}
		if x.State == pb.LayerState_LAYER_STATE_DELETED {
			if ch := children(v, x.Id); len(ch) == 1 {
				ref.Merging, ref.Into = true, ch[0].Id
			}
		}
		l.Layers = append(l.Layers, ref)
	}
	slices.SortFunc(l.Layers, func(a, b *pb.LayerRef) int { return int(int64(a.Id) - int64(b.Id)) })
	return l
}
