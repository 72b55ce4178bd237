package volume

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// layers is the engine's view of the volume's snapshot layers. Writes go to top, and reads consult
// top and then chain. top is set by the attach and changes only with a freeze (snapshot_freeze.go),
// even if metadata has prepared a newer layer meanwhile.
type layers struct {
	top    ids.LayerID
	chain  []ids.LayerID // below top, newest first; replaced, never modified in place
	all    []*pb.Layer   // as recorded in metadata; empty: only the top exists
	last   ids.LayerID   // the highest layer id that metadata has assigned
	pruned []ids.LayerID // an update that still lists one of these is outdated

	merges   []merge // the deleted layers that have one child, newest first
	revision uint64  // of the update that all comes from
}

// merge is a deleted layer and its only child (layer_merge.go).
type merge struct {
	layer, child ids.LayerID
	mayStay      bool // the child may move down into the layer
	kept         bool // it has done so, or it is the top and the merge is deferred
}

// mergesOf finds the merges among a volume's layers, which are in ascending order of id.
func mergesOf(all []*pb.Layer) (out []merge) {
	children := map[uint32][]uint32{}
	for _, l := range slices.Backward(all) {
		if ch := children[l.Id]; l.State == pb.LayerState_LAYER_STATE_DELETED && len(ch) == 1 {
			out = append(out, merge{layer: ids.LayerID(l.Id), child: ids.LayerID(ch[0]), mayStay: l.MayStay, kept: l.Kept})
		}
		if l.HasParent {
			children[l.Parent] = append(children[l.Parent], l.Id)
		}
	}
	return out
}

// mergeOf returns the merge of a deleted layer.
func (l *layers) mergeOf(id ids.LayerID) (merge, bool) {
	i, ok := slices.BinarySearchFunc(l.merges, id, func(m merge, id ids.LayerID) int { return cmp.Compare(id, m.layer) })
	if !ok {
		return merge{}, false
	}
	return l.merges[i], true
}

// pending reports whether a merge has work left.
func (l *layers) pending(m merge) bool { return !m.kept && m.layer != l.top }

// maxPruned is the number of pruned layers that the engine remembers.
const maxPruned = 64

// chainOf returns the ancestors of layer head, newest first.
func chainOf(all []*pb.Layer, head ids.LayerID) []ids.LayerID {
	byID := map[ids.LayerID]*pb.Layer{}
	for _, l := range all {
		byID[ids.LayerID(l.Id)] = l
	}
	var out []ids.LayerID
	for l := byID[head]; l != nil && l.HasParent && len(out) < len(all); {
		out = append(out, ids.LayerID(l.Parent))
		l = byID[ids.LayerID(l.Parent)]
	}
	return out
}

// begin initializes the layers at attach.
func (l *layers) begin(v *pb.Volume) {
	l.top = ids.LayerID(v.Top)
	l.take(v)
}

// take applies the layers of a metadata update. It ignores updates that predate a layer switch, a
// prune by this engine, or a deletion that a merge may have relied on.
func (l *layers) take(v *pb.Volume) {
	ids32 := func(x *pb.Layer) ids.LayerID { return ids.LayerID(x.Id) }
	if ids.LayerID(v.LastLayer) < l.last || len(v.Layers) == 0 && len(l.all) > 0 { // a heartbeat's reply may omit a long list
		return
	}
	hasTop := len(v.Layers) == 0 && ids.LayerID(v.Top) == l.top
	for _, x := range v.Layers {
		hasTop = hasTop || ids32(x) == l.top
		if _, deleted := l.mergeOf(ids32(x)); deleted && x.State != pb.LayerState_LAYER_STATE_DELETED || slices.Contains(l.pruned, ids32(x)) {
			return
		}
	}
	if !hasTop {
		return
	}
	l.all, l.last, l.merges, l.revision = v.Layers, ids.LayerID(v.LastLayer), mergesOf(v.Layers), v.Revision
	if chain := chainOf(l.all, l.top); !slices.Equal(chain, l.chain) {
		l.chain = chain
	}
}

// has reports whether metadata has a layer.
func (l *layers) has(id ids.LayerID) bool {
	return len(l.all) == 0 && id == l.top || slices.ContainsFunc(l.all, func(x *pb.Layer) bool { return ids.LayerID(x.Id) == id })
}

// roots returns the layers that have no parent.
func (l *layers) roots() (out []ids.LayerID) {
	for _, x := range l.all {
		if !x.HasParent {
			out = append(out, ids.LayerID(x.Id))
		}
	}
	if len(l.all) == 0 {
		out = append(out, l.top)
	}
	return out
}

// prune records that a layer has been removed.
func (l *layers) prune(id ids.LayerID) {
	l.pruned = append(l.pruned, id)
	if n := len(l.pruned); n > maxPruned {
		l.pruned = l.pruned[n-maxPruned:]
	}
}

// inChain reports whether l is one of the layers that a read consults.
func inChain(head ids.LayerID, chain []ids.LayerID, l ids.LayerID) bool {
	if l == head {
		return true
	}
	_, found := slices.BinarySearchFunc(chain, l, func(x, l ids.LayerID) int { return cmp.Compare(l, x) })
	return found
}
