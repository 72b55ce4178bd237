package state

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file records the merges of deleted layers, which a volume's writer performs (package
// chunk/volume). A layer that has moved up into its child is pruned. A layer into which its child
// has moved down is kept, until that child is pruned in turn. A large layer below a small top is kept
// too, until the top is frozen or the writer releases the layer.

// AwaitsMerge reports whether a layer is deleted and has not been merged with its child.
func AwaitsMerge(l *pb.Layer) bool { return l.State == pb.LayerState_LAYER_STATE_DELETED && !l.Kept }

// DefersMerge reports whether a deleted layer is kept directly below the top.
func DefersMerge(v *pb.Volume) bool { return DeferredLayer(v) != nil }

// DeferredLayer returns the deleted layer that is kept directly below the top, or nil.
func DeferredLayer(v *pb.Volume) *pb.Layer {
	if top := layer(v, v.Top); top.GetHasParent() && layer(v, top.Parent).GetKept() {
		return layer(v, top.Parent)
	}
	return nil
}

// releaseLayers ends the deferred merges of volumes whose tenant is over its physical quota. The
// quota counts the hidden blocks, and refuses the snapshot that would free them.
func (a *apply) releaseLayers(volumes []uint64) (*pb.Result, error) {
	for _, id := range volumes {
		if v := VolumeByID(a.kv, id); v != nil && DefersMerge(v) {
			l := DeferredLayer(v)
			l.Kept, l.MayStay, l.Urgent = false, false, true
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
	return &pb.Result{}, nil
}

// closeLayer makes an open layer a snapshot or deletes it. A merge that was deferred while the layer
// was being written is due now.
func closeLayer(v *pb.Volume, l *pb.Layer, state pb.LayerState) {
	if l.State = state; l.HasParent {
		layer(v, l.Parent).Kept = false
	}
}

// MergeWaitsFor returns a member that must be in sync before a layer may give up its blocks, or nil.
// A recovery may need what an absent member has, so only layers that it never had go without it.
func MergeWaitsFor(v *pb.Volume, layer uint32) *pb.Member {
	for _, m := range v.Members {
		if !m.InSync && (m.MergeFrom == 0 || layer < m.MergeFrom) {
			return m
		}
	}
	return nil
}

// MergesWaitFor names the store for which some deleted layer waits, or returns "".
func MergesWaitFor(v *pb.Volume) string {
	if i := slices.IndexFunc(v.Layers, AwaitsMerge); i >= 0 {
		if m := MergeWaitsFor(v, v.Layers[i].Id); m != nil {
			return fmt.Sprintf("store %x on host %s", m.Store[:4], m.Host)
		}
	}
	return ""
}

// noteAbsence records from which layer on a member that is out of sync has no data that counts.
func (a *apply) noteAbsence(v *pb.Volume, m *pb.Member) {
	if FormatOf(a.kv) >= 7 {
		m.MergeFrom = v.LastLayer + 1
	}
}

// layersMayStay reports whether all members can move a child down into a deleted layer.
func (a *apply) layersMayStay(v *pb.Volume) bool {
	return FormatOf(a.kv) >= 7 && !slices.ContainsFunc(v.Members, func(m *pb.Member) bool {
		return !HasFeature(HostByName(a.kv, m.Host), FeatureMergeDown)
	})
}

// crowdedAbove returns the number of layers above which kept layers give way to new ones.
func crowdedAbove(limit int) int { return limit * 4 / 5 }

// releaseKept has the oldest kept layer merged upward if the volume is running out of layers. The
// root is exempt, since it holds most of the volume.
func (a *apply) releaseKept(v *pb.Volume) {
	if len(v.Layers) <= crowdedAbove(wire.FewLayers) { // spare the scan of the hosts
		return
	}
	i := slices.IndexFunc(v.Layers, func(l *pb.Layer) bool { return l.Kept && l.HasParent && MergeWaitsFor(v, l.Id) == nil })
	if i >= 0 && len(v.Layers) > crowdedAbove(LayerLimit(a.kv)) {
		v.Layers[i].Kept, v.Layers[i].MayStay = false, false
	}
}

// reopenKept makes kept layers await a merge again if the volume's next writer does not know them.
// It merges them upward, and if it is interrupted, a later writer must finish that before it
// compares the replicas.
func (a *apply) reopenKept(v *pb.Volume, writer string) {
	if len(v.Layers) > 1 && !HasFeature(HostByName(a.kv, writer), FeatureMergeDown) {
		for _, l := range v.Layers {
			l.Kept = false
		}
	}
}

// checkMerged returns the only child of a deleted layer.
func (a *apply) checkMerged(v *pb.Volume, l *pb.Layer) (*pb.Layer, error) {
	ch := children(v, l.Id)
	if l.State != pb.LayerState_LAYER_STATE_DELETED || len(ch) != 1 || len(a.clonesOf(v, l)) > 0 {
		return nil, status.Errorf(status.Conflict, "layer %d of volume %s is still in use", l.Id, v.Name)
	}
	return ch[0], nil
}

func (a *apply) pruneLayer(op *pb.PruneLayer) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Revision != op.Revision {
		return nil, conflict(v, op.Revision)
	}
	l := layer(v, op.Layer)
	if l == nil {
		return &pb.Result{Volume: v}, nil // already pruned
	}
	child, err := a.checkMerged(v, l)
	if err != nil {
		return nil, err
	}
	if m := MergeWaitsFor(v, l.Id); m != nil {
		return nil, status.Errorf(status.Conflict, "layer %d of volume %s cannot be removed until store %x on host %s is in sync", op.Layer, v.Name, m.Store[:4], m.Host)
	}
	a.markMembers(v, op.Marks)
	if child.HasParent, child.Parent = l.HasParent, l.Parent; l.HasParent {
		layer(v, l.Parent).Kept = false // it has a new child
	}
	v.Layers = slices.DeleteFunc(v.Layers, func(o *pb.Layer) bool { return o == l })
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

func (a *apply) keepLayer(op *pb.KeepLayer) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if op.Record == pb.KeepLayer_FROZEN { // whatever has become of the members and the layer
		return a.giveUpCuts([]*pb.Cut{{VolumeId: v.Id, Layer: op.Child}})
	}
	if v.Revision != op.Revision {
		return nil, conflict(v, op.Revision)
	}
	l := layer(v, op.Layer)
	if l == nil {
		return &pb.Result{Volume: v}, nil // removed with its child
	}
	child, err := a.checkMerged(v, l)
	if err != nil {
		return nil, err
	}
	if child.Id != op.Child {
		return nil, status.Errorf(status.Conflict, "layer %d of volume %s is not the child of layer %d", op.Child, v.Name, op.Layer)
	}
	a.markMembers(v, op.Marks)
	switch op.Record {
	case pb.KeepLayer_MOVED:
		l.Kept, child.Kept = l.MayStay, false // a deleted child is empty now, so pruning it costs nothing
	case pb.KeepLayer_DEFER:
		open := child.State == pb.LayerState_LAYER_STATE_OPEN
		l.MayStay = l.MayStay && !(open && v.Thick) // a thick volume has reserved no space for hidden blocks
		l.Kept = l.MayStay && open
	case pb.KeepLayer_RELEASE:
		l.Kept, l.MayStay = false, false
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}
