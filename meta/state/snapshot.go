package state

import (
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The layers of a volume are a tree; the top is where its writer writes, the
// other living ones are snapshots, or on their way to be one or to be gone:
//
//	open      the top; below it: a snapshot was prepared, and the writer of this
//	          epoch may not have gone over to the new top yet
//	snapshot  named; complete and durable on every member in sync
//	deleted   nobody reads it by itself; its only child still looks through it,
//	          and its blocks are being given to that child
//
// A layer that is open below the top when the epoch ends is nobody's: it becomes
// a deleted one. A deleted layer without children goes at once, and one whose
// blocks all members in sync have given to its child goes by PruneLayer. Nothing
// else takes a layer away, so a layer that is missing here is gone for good.

func noSnapshot(v *pb.Volume, name string) error {
	return status.Errorf(status.NotFound, "volume %s has no snapshot %q: `cairn volume snapshot ls %s` lists them", v.Name, name, v.Name)
}

// listed joins at most a few names.
func listed(names []string) string {
	const most = 8
	if len(names) > most {
		return strings.Join(names[:most], ", ") + ", …"
	}
	return strings.Join(names, ", ")
}

// checkSnapshotsFit refuses to cut off what a snapshot shows.
func checkSnapshotsFit(v *pb.Volume, size uint64) error {
	for _, l := range v.Layers {
		switch {
		case l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.SizeBytes > size:
			return status.Errorf(status.Held, "snapshot %s of volume %s has %s: delete it before the volume gets smaller than that", l.Name, v.Name, ids.FormatSize(l.SizeBytes))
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
	if err := checkParted(v); err != nil {
		return nil, err
	}
	materialize(v)
	cur := layer(v, op.Current)
	if cur == nil || cur.State != pb.LayerState_LAYER_STATE_OPEN {
		return nil, status.Errorf(status.Conflict, "layer %d is not one that volume %s is written to (%d is)", op.Current, v.Name, v.Top)
	}
	if top := layer(v, v.Top); v.Top != op.Current {
		if !top.HasParent || top.Parent != op.Current {
			return nil, status.Errorf(status.Conflict, "layer %d of volume %s is not right below its top %d", op.Current, v.Name, v.Top)
		}
		return &pb.Result{Volume: v}, nil // prepared before
	}
	giveUpOpen(v)
	if err := a.growLayer(v, op.Current); err != nil {
		return nil, err
	}
	a.keysPrepared(v)
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// nameSnapshots is the moment a snapshot, or a group of them, exists.
func (a *apply) nameSnapshots(op *pb.NameSnapshots) (*pb.Result, error) {
	if op.GiveUp {
		return a.giveUpCuts(op.Cuts)
	}
	if !validName(op.Name) {
		return nil, badName("snapshot", op.Name)
	}
	if len(op.Cuts) == 0 || len(op.Cuts) > MaxIndices {
		return nil, status.Errorf(status.Invalid, "a snapshot of %d volumes is not possible: 1 to %d", len(op.Cuts), MaxIndices)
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
			return nil, status.Errorf(status.Exists, "volume %s has a snapshot %s already: choose another name", v.Name, op.Name)
		case l == nil || l.Id == v.Top || l.State != pb.LayerState_LAYER_STATE_OPEN:
			return nil, status.Errorf(status.Conflict, "the cut of volume %s at layer %d was given up: take the snapshot again", v.Name, c.Layer)
		case slices.ContainsFunc(res.Volumes, func(o *pb.Volume) bool { return o.Id == v.Id }):
			return nil, status.Errorf(status.Invalid, "volume %s is named twice", v.Name)
		}
		l.State, l.Name, l.CreatedUnixNs, l.SizeBytes = pb.LayerState_LAYER_STATE_SNAPSHOT, op.Name, a.now, c.SizeBytes
		l.OverCut = FormatOf(a.kv) >= 6 && (v.ShrunkFrom > 0 || v.SizeBytes > c.SizeBytes) // it may just have been undone
		a.markMembers(v, c.Marks)
		a.keysNamed(v, l)
		res.Volumes, names = append(res.Volumes, v), append(names, v.Name)
	}
	for _, v := range res.Volumes {
		put(a.kv, key(tVolume, v.Id), v)
	}
	a.event("snapshot %s of %s taken", op.Name, listed(names))
	return res, nil
}

// giveUpCuts lets go of cuts that get no name: their writers have gone over to the
// layer above, so nothing is written to them any more.
func (a *apply) giveUpCuts(cuts []*pb.Cut) (*pb.Result, error) {
	for _, c := range cuts {
		v := VolumeByID(a.kv, c.VolumeId)
		if v == nil {
			continue
		}
		if l := layer(v, c.Layer); l != nil && l.Id != v.Top && l.State == pb.LayerState_LAYER_STATE_OPEN {
			l.State = pb.LayerState_LAYER_STATE_DELETED
			reap(v)
			put(a.kv, key(tVolume, v.Id), v)
		}
	}
	return &pb.Result{}, nil
}

func (a *apply) deleteSnapshot(op *pb.DeleteSnapshot) (*pb.Result, error) {
	v, err := a.find(op.Volume)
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
	if names := a.clonesOf(v, l); len(names) > 0 {
		return nil, status.Errorf(status.Held, "snapshot %s of volume %s has clones that read from it: %s: flatten or remove them first", op.Name, v.Name, listed(names))
	}
	l.State, l.Name = pb.LayerState_LAYER_STATE_DELETED, ""
	reap(v)
	put(a.kv, key(tVolume, v.Id), v)
	a.event("snapshot %s of %s deleted", op.Name, v.Name)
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
		return nil, inUse(v, ", its user would find its disk changed under it")
	}
	if v.ShrunkFrom > 0 {
		return nil, status.Errorf(status.Conflict, "volume %s has a shrink that can be undone: undo it or make it final before it is rolled back", v.Name)
	}
	if more := int64(l.SizeBytes) - int64(v.SizeBytes); more > 0 {
		if err := a.checkQuota(v.Tenant, uint64(more), 0); err != nil {
			return nil, err
		}
	}
	if err := a.growLayer(v, l.Id); err != nil {
		return nil, err
	}
	if err := a.cutAgain(v, l); err != nil {
		return nil, err
	}
	giveUpOpen(v)
	a.keysRolledBack(v, l)
	v.SizeBytes = l.SizeBytes
	v.Revision++ // sizes of one revision only grow
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s rolled back to snapshot %s", v.Name, op.Snapshot)
	return &pb.Result{Volume: v}, nil
}
