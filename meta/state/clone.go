// This file implements cloning and flattening.

package state

import (
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// cloneVolumes returns a volume's clones, including deleted ones.
func cloneVolumes(kv KV, v *pb.Volume) (clones []*pb.Volume) {
	kv.Scan(key(tOrigin, v.Id), nil, func(k, _ []byte) bool {
		if c := VolumeByID(kv, u64(k[9:])); c != nil {
			clones = append(clones, c)
		}
		return true
	})
	return clones
}

// clonesOf returns the names of a volume's clones, or only of one layer's if layer is not nil.
func (a *apply) clonesOf(v *pb.Volume, layer *pb.Layer) (names []string) {
	for _, c := range cloneVolumes(a.kv, v) {
		switch {
		case layer != nil && c.Origin.GetLayer() != layer.Id:
		case c.DeletedUnixNs > 0:
			names = append(names, fmt.Sprintf("%s (deleted; `cairn volume purge id:%d` removes it)", c.Name, c.Id))
		case c.Parting:
			names = append(names, c.Name+" (being copied; it will be flattened automatically)")
		default:
			names = append(names, c.Name)
		}
	}
	return names
}

// checkNoClones refuses to remove a volume that clones still read from.
func (a *apply) checkNoClones(v *pb.Volume) error {
	if names := a.clonesOf(v, nil); len(names) > 0 {
		return status.Errorf(status.Held, "volume %s has clones that read from it: %s: flatten or remove them first", v.Name, listed(names))
	}
	return nil
}

// forgetOrigin removes a clone's dependency on its parent.
func (a *apply) forgetOrigin(v *pb.Volume) {
	if v.Origin != nil {
		a.kv.Delete(key(tOrigin, v.Origin.VolumeId, v.Id))
		a.dropCloneBase(v.Origin)
		v.Origin, v.Parting = nil, false
	}
}

func (a *apply) cloneVolume(op *pb.CloneVolume) (*pb.Result, error) {
	o, err := a.findEvenStandby(op.Volume, op.Snapshot)
	if err != nil {
		return nil, err
	}
	if err := a.checkOpen(o); err != nil {
		return nil, err
	}
	l := snapshot(o, op.Snapshot)
	if l == nil {
		return nil, noSnapshot(o, op.Snapshot)
	}
	if l.Owner == OwnerExport {
		return nil, endsWithExport(o, l)
	}
	if !validName(op.Name) {
		return nil, badName("volume", op.Name)
	}
	if a.kv.Get(key(tName, op.Name)) != nil {
		return nil, status.Errorf(status.Exists, "volume %s already exists: choose another name", op.Name)
	}
	if err := a.checkNameFree("volume", op.Name, false); err != nil {
		return nil, err
	}
	if n := len(ancestors(a.kv, o)); n >= MaxCloneDepth {
		return nil, status.Errorf(status.TooBig, "volume %s is at the end of a chain of %d clones, which is the limit: copy %[1]s@%[3]s with `cairn volume export` and "+
			"`cairn volume import`; or delete the volume's snapshots, run `cairn volume flatten %[1]s`, and clone a new snapshot", o.Name, n, l.Name)
	}
	tenant, wrappedBy, err := a.cloneFor(o, op)
	if err != nil {
		return nil, err
	}
	v := &pb.Volume{Name: op.Name, SizeBytes: l.SizeBytes, ChunkBytes: o.ChunkBytes, Replicas: o.Replicas, ReplicasWanted: o.ReplicasWanted, Domain: o.Domain, Tenant: tenant,
		CreatedUnixNs: a.now, Revision: 1, WrappedBy: wrappedBy, Origin: &pb.Origin{VolumeId: o.Id, Layer: l.Id, SizeBytes: l.SizeBytes}}
	v.Parting, v.Qos, v.Uncompressed = a.readsWithForeignKey(v), a.inheritedQos(o, tenant), o.Uncompressed
	if err := a.legacyQuota(tenant, l.SizeBytes, a.toCopy(v)); err != nil {
		return nil, err
	}
	v.Id, v.DataLoss = next(a.kv, "volume"), inheritedLoss(o, l)
	put(a.kv, key(tVolume, v.Id), v)
	a.kv.Set(key(tName, v.Name), put64(v.Id))
	a.kv.Set(key(tOrigin, o.Id, v.Id), []byte{})
	a.event("volume %s cloned from snapshot %s of %s", v.Name, op.Snapshot, o.Name)
	return &pb.Result{Volume: v}, nil
}

// FlattenKind is the kind of the tasks that flatten a clone.
const FlattenKind = "flatten"

// Flattening returns the error for a snapshot of a clone that is being flattened.
func Flattening(clone, advice string) error {
	return reason.Errorf(&pb.Reason{Code: pb.Reason_FLATTENING},
		status.Held, "clone %s is being flattened, which a snapshot would prevent: %s", clone, advice)
}

// IsFlattening reports whether err is from Flattening, also after it has crossed the network.
func IsFlattening(err error) bool {
	return reason.Is(err, pb.Reason_FLATTENING)
}

// checkNoFlattenTask refuses a snapshot of a clone that a queued, waiting or running task is to
// flatten. Only users start such tasks.
func (a *apply) checkNoFlattenTask(v *pb.Volume) error {
	if v.Origin == nil || FormatOf(a.kv) < TaskFormat {
		return nil
	}
	tasks := []uint64{LockHolder(a.kv, idName(v.Id))}
	a.kv.Scan(key(tTaskIndex, "q", classOf(&pb.Task{})), nil, func(k, _ []byte) bool {
		tasks = append(tasks, u64(k[len(k)-8:]))
		return true
	})
	for _, id := range tasks {
		if t := TaskByID(a.kv, id); t.GetKind() == FlattenKind && t.State != taskPaused && slices.Contains(t.Scope.GetWriteVolumes(), v.Id) {
			return Flattening(v.Name, fmt.Sprintf("wait for that with `cairn task wait %d`, or cancel the task", id))
		}
	}
	return nil
}

func (a *apply) flattenVolume(op *pb.FlattenVolume) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.Origin == nil {
		return &pb.Result{Volume: v}, nil
	}
	if err := checkFlat(v); err != nil {
		return nil, err
	}
	if FormatOf(a.kv) >= 7 && a.undoNeedsOrigin(v) { // older gateways do not check this
		return nil, status.Errorf(status.Conflict, "clone %s was shrunk, and undoing that would need data of its parent: run "+
			"`cairn volume undo-shrink %[1]s`, with --forget to make the shrink final, and then flatten it", v.Name)
	}
	a.forgetOrigin(v)
	put(a.kv, key(tVolume, v.Id), v)
	a.event("clone %s flattened: it no longer depends on its parent", v.Name)
	return &pb.Result{Volume: v}, nil
}

// checkFlat refuses to flatten a clone while its snapshots still read from the parent.
func checkFlat(v *pb.Volume) error {
	for _, l := range v.Layers {
		switch {
		case l.State == pb.LayerState_LAYER_STATE_SNAPSHOT:
			return status.Errorf(status.Held, "snapshot %s of clone %s still reads from the clone's parent: delete the snapshot first", l.Name, v.Name)
		case l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top:
			return status.Errorf(status.Conflict, "a snapshot of clone %s is being taken: try again", v.Name)
		}
	}
	return nil
}
