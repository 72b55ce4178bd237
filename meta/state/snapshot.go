package state

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements snapshots and rollback. A volume's layers form a tree. Writes go to the top
// layer, and each layer is in one of these states:
//
//	open      the top; or, below it, a prepared snapshot whose writer in this epoch may not
//	          have switched to the new top yet
//	snapshot  named; complete and durable on every in-sync member
//	deleted   not read directly; its only child still reads through it, and the two are
//	          merged (layer_merge.go)
//
// An open layer below the top becomes deleted when the epoch ends. A deleted layer without children
// is removed at once, and PruneLayer removes one that all in-sync members have merged into its
// child. Nothing else removes a layer, so a layer that is missing here is gone permanently.

func noSnapshot(v *pb.Volume, name string) error {
	return status.Errorf(status.NotFound, "volume %s has no snapshot %q: `cairn snapshot ls %s` lists them", v.Name, name, v.Name)
}

// listed joins names for a message, and abbreviates a long list.
func listed(names []string) string {
	const most = 8
	if len(names) > most {
		return strings.Join(names[:most], ", ") + ", …"
	}
	return strings.Join(names, ", ")
}

// checkSnapshotsFit refuses to shrink a volume below the size of one of its snapshots.
func checkSnapshotsFit(v *pb.Volume, size uint64) error {
	for _, l := range v.Layers {
		switch {
		case l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.SizeBytes > size:
			return reason.Errorf(&pb.Reason{Code: pb.Reason_SNAPSHOT_TOO_LARGE, Snapshot: l.Name},
				status.Held, "snapshot %s of volume %s has a size of %s: delete it before you shrink the volume below that", l.Name, v.Name, ids.FormatSize(l.SizeBytes))
		case l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top:
			return status.Errorf(status.Conflict, "a snapshot of volume %s is being taken: try again", v.Name)
		}
	}
	return nil
}

func (a *apply) prepareSnapshot(op *pb.PrepareSnapshot) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if err := checkNotCopying(v); err != nil {
		return nil, err
	}
	if err := a.checkNoFlattenTask(v); err != nil {
		return nil, err
	}
	materialize(v)
	cur := layer(v, op.Current)
	if cur == nil || cur.State != pb.LayerState_LAYER_STATE_OPEN {
		return nil, status.Errorf(status.Conflict, "layer %d of volume %s is not open for writing (layer %d is)", op.Current, v.Name, v.Top)
	}
	if top := layer(v, v.Top); v.Top != op.Current {
		if !top.HasParent || top.Parent != op.Current {
			return nil, status.Errorf(status.Conflict, "layer %d of volume %s is not directly below its top layer %d", op.Current, v.Name, v.Top)
		}
		return &pb.Result{Volume: v}, nil // already prepared
	}
	giveUpOpen(v)
	if op.Owner != nil { // naming it checks again; until then, an abandoned snapshot would use up a layer
		if err := a.checkShare(v, *op.Owner, len(v.Layers)+1); err != nil {
			return nil, err
		}
	}
	if err := a.checkLayerRoom(v, len(v.Layers)+1, true); err != nil {
		return nil, err
	}
	if err := a.growLayer(v, op.Current); err != nil {
		return nil, err
	}
	a.keysPrepared(v)
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// nameSnapshots is the commit point of a snapshot, or of a group of snapshots.
func (a *apply) nameSnapshots(op *pb.NameSnapshots) (*pb.Result, error) {
	if op.GiveUp {
		return a.giveUpCuts(op.Cuts)
	}
	if !validName(op.Name) {
		return nil, badName("snapshot", op.Name)
	}
	if len(op.Cuts) == 0 || len(op.Cuts) > MaxIndices {
		return nil, status.Errorf(status.Invalid, "cannot snapshot %d volumes at once: the limit is 1 to %d", len(op.Cuts), MaxIndices)
	}
	owner, holds, description := op.Owner, op.Holds, op.Description
	if len(description) > MaxDescriptionBytes {
		return nil, status.Errorf(status.Invalid, "the description of snapshot %s is too long: the limit is %d bytes", op.Name, MaxDescriptionBytes)
	}
	if err := cmp.Or(a.checkNewOwner(owner, holds), checkHolds(holds)); err != nil {
		return nil, err
	}
	res := &pb.Result{}
	var names []string
	for _, c := range op.Cuts {
		v := VolumeByID(a.kv, c.VolumeId)
		if v == nil {
			return nil, status.Errorf(status.NotFound, "there is no volume with id %d", c.VolumeId)
		}
		l := layer(v, c.Layer)
		switch {
		case snapshot(v, op.Name) != nil:
			return nil, status.Errorf(status.Exists, "volume %s: snapshot %s already exists: choose another name", v.Name, op.Name)
		case l == nil || l.Id == v.Top || l.State != pb.LayerState_LAYER_STATE_OPEN:
			return nil, status.Errorf(status.Conflict, "the snapshot of volume %s at layer %d was aborted: take it again", v.Name, c.Layer)
		case slices.ContainsFunc(res.Volumes, func(o *pb.Volume) bool { return o.Id == v.Id }):
			return nil, status.Errorf(status.Invalid, "volume %s is listed twice", v.Name)
		case c.SizeBytes > MaxVolumeSize && FormatOf(a.kv) >= 7: // the size of a clone would make its tenant's sum wrap around
			return nil, checkSize(c.SizeBytes)
		}
		if err := cmp.Or(a.checkSnapshotNameFree("volume", v.Name, op.Name), a.checkShare(v, OwnerOf(&pb.Layer{Name: op.Name, Owner: owner}), len(v.Layers))); err != nil {
			return nil, err
		}
		l.Owner, l.Holds, l.Description = owner, slices.Clone(holds), description
		closeLayer(v, l, pb.LayerState_LAYER_STATE_SNAPSHOT)
		l.Name, l.CreatedUnixNs, l.SizeBytes = op.Name, a.now, c.SizeBytes
		l.OverCut = FormatOf(a.kv) >= 6 && (v.ShrunkFrom > 0 || v.SizeBytes > c.SizeBytes) // the shrink may have just been undone
		a.markMembers(v, c.Marks)
		a.keysNamed(v, l)
		res.Volumes, names = append(res.Volumes, v), append(names, v.Name)
	}
	for _, v := range res.Volumes {
		put(a.kv, key(tVolume, v.Id), v)
		if len(v.Layers) > wire.FewLayers { // the result is stored as one value, for thousands of volumes
			v.Layers = nil
		}
	}
	if OwnerKind(owner) != OwnerPolicy { // scheduled snapshots would displace all other events
		a.event("snapshot %s of %s taken", op.Name, listed(names))
	}
	return res, nil
}

// giveUpCuts aborts prepared snapshots. Their writers have switched to the layer above, so the
// layers are no longer written to.
func (a *apply) giveUpCuts(cuts []*pb.Cut) (*pb.Result, error) {
	for _, c := range cuts {
		v := VolumeByID(a.kv, c.VolumeId)
		if v == nil {
			continue
		}
		if l := layer(v, c.Layer); l != nil && l.Id != v.Top && l.State == pb.LayerState_LAYER_STATE_OPEN {
			closeLayer(v, l, pb.LayerState_LAYER_STATE_DELETED)
			l.MayStay = a.layersMayStay(v)
			reap(v)
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
	return &pb.Result{}, nil
}

func (a *apply) deleteSnapshot(op *pb.DeleteSnapshot) (*pb.Result, error) {
	v, err := a.findEvenStandby(op.Volume, op.Name)
	if err != nil {
		return nil, err
	}
	if err := a.checkOpen(v); err != nil {
		return nil, err
	}
	l := snapshot(v, op.Name)
	if l == nil {
		return nil, noSnapshot(v, op.Name)
	}
	if err := a.checkNotImage(v, "delete the snapshot of"); err != nil && l.Name == ImageSnapshot {
		return nil, err
	}
	if err := a.checkNotOfVM(v, l); err != nil {
		return nil, err
	}
	names := a.clonesOf(v, l)
	if len(names) > 0 && (OwnerOf(l) == OwnerClone || !op.AfterClones && !a.onlyKeptClones(v, l)) { // the former is left to its clones already
		return nil, status.Errorf(status.Held, "snapshot %s of volume %s has clones that read from it: %s: flatten or remove them first", op.Name, v.Name, listed(names))
	}
	if err := CheckNotHeld(v, l); err != nil {
		return nil, err
	}
	if err := a.releasePoint(v, l.Name); err != nil { // the last check, because it writes
		return nil, err
	}
	if len(names) > 0 {
		a.leaveToClones(v, l)
	} else {
		a.dropSnapshot(v, l)
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

func (a *apply) rollbackVolume(op *pb.RollbackVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if err := a.checkOpen(v); err != nil {
		return nil, err
	}
	l := snapshot(v, op.Snapshot)
	if l == nil {
		return nil, noSnapshot(v, op.Snapshot)
	}
	endMaintenance(v)
	if v.HolderSession != "" {
		return nil, inUse(v, ", because a rollback would change the disk while it is in use")
	}
	if v.ShrunkFrom > 0 {
		return nil, status.Errorf(status.Conflict, "volume %s has a shrink that can be undone: undo it or make it final before you roll back", v.Name)
	}
	if more := int64(l.SizeBytes) - int64(v.SizeBytes); more > 0 {
		if err := a.legacyQuota(v.Tenant, uint64(more), 0); err != nil {
			return nil, err
		}
	}
	before, keep := proto.CloneOf(v), !op.NoUndo && a.keepsReplaced(v)
	if keep && l.OverCut && l.SizeBytes < v.SizeBytes {
		return nil, status.Errorf(status.Held, "snapshot %s of volume %s was taken while the volume was shrunk, and a rollback would destroy the rest "+
			"beyond any undo: clone the snapshot, or first shrink the volume to %s and make that final", l.Name, v.Name, ids.FormatSize(l.SizeBytes))
	}
	if FormatOf(a.kv) < 7 || keep { // older nodes count the old top even if it goes
		if err := a.checkUndoRoom(v); err != nil {
			return nil, err
		}
	}
	if err := a.growLayer(v, l.Id); err != nil {
		return nil, err
	}
	if err := a.cutAgain(v, l); err != nil {
		return nil, err
	}
	if a.keysRolledBack(v, l); keep {
		a.keepReplaced(v, before)
	}
	giveUpOpen(v)
	a.beginHistory(v)
	v.SizeBytes = l.SizeBytes
	v.Revision++ // within one revision the size only grows
	put(a.kv, key(tVolume, v.Id), v)
	a.renewGenerations(vmsUsing(a.kv, v)...)
	a.event("volume %s rolled back to snapshot %s", v.Name, op.Snapshot)
	return &pb.Result{Volume: v}, nil
}
