// This file creates clones, and flattens those that must or should become independent.
//
// Nothing is copied to delete a volume or a snapshot that has clones: its data stays for them. A
// clone is flattened, by a cluster task, in three cases:
//
//   - Its chain of parents is long, and further generations would reach the limit.
//   - Its parent has nearly as many snapshots for clones as it may. Flattening frees the snapshot.
//   - It is the only reason why an abandoned parent remains (sweep.go). This one is optional.

package csi

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// cloneLimits are the thresholds at which the driver avoids cairn's limits for clones.
type cloneLimits struct {
	share   int // snapshots for clones from which on the clones of an unchanged volume share one
	crowded int // snapshots for clones beyond which a clone with its own is flattened
	deep    int // parents from which on a clone is flattened
}

var defaultCloneLimits = cloneLimits{share: 8, crowded: state.MaxCloneSnapshots - 32, deep: state.MaxCloneDepth / 2}

const (
	compareWait = 5 * time.Second        // timeout for finding out whether a volume has changed
	pollEvery   = 100 * time.Millisecond // interval at which a call checks what it waits for
)

// clone creates a clone without tags. finish completes it.
func (d *driver) clone(ctx context.Context, op *volumeops.CreateVolume, from *contentSource) error {
	r := volumeops.CloneSnapshot{Volume: byID(from.volume), Snapshot: from.snapshot, Name: op.Name, WrappedBy: op.WrappedBy}
	if op.Tenant != "" {
		r.Tenant = &op.Tenant
	}
	if from.snapshot != "" {
		_, err := volumeops.Snapshots(d.s).Clone(ctx, r)
		return err
	}
	leave, err := d.lock(ctx, "clone "+r.Volume) // concurrent snapshots of a volume would abort each other
	if err != nil {
		return err
	}
	defer leave()
	if r.Snapshot, err = d.takeBase(ctx, from.volume); err != nil {
		return err
	}
	if _, err = volumeops.Snapshots(d.s).Clone(ctx, r); err == nil {
		return nil
	}
	_ = volumeops.Snapshots(d.s).MarkDeleted(ctx, r.Volume, r.Snapshot) // refused if it has clones; sweep makes up for a failure
	if status.Of(err) == status.NotFound {                              // a shared snapshot may just have gone with its last clone
		return status.Errorf(status.Conflict, "cannot clone volume %s at the moment: %w", from.volume.Name, err)
	}
	return err
}

// takeBase returns a snapshot with the present contents of v, which is deleted with its last clone.
// Its name is random, so that no later request mistakes it for its own.
func (d *driver) takeBase(ctx context.Context, v *pb.Volume) (string, error) {
	name := basePrefix + hashed(rand.Text())
	if _, err := volumeops.Snapshots(d.s).CreateOwned(ctx, name, []string{v.Name}, state.OwnerClone); err != nil {
		return "", err
	}
	v, err := d.s.Meta.Volume(ctx, byID(v))
	if err != nil || state.CountSnapshots(v).Clones <= d.limits.share {
		return name, err
	}
	l := layerOf(v, name)
	previous := previousBase(v, l)
	if previous == nil || d.differ(ctx, v, previous, l) {
		return name, nil
	}
	return previous.Name, volumeops.Snapshots(d.s).MarkDeleted(ctx, byID(v), name)
}

// previousBase returns the nearest snapshot for clones below l, or nil.
func previousBase(v *pb.Volume, l *pb.Layer) *pb.Layer {
	for l.GetHasParent() {
		i := slices.IndexFunc(v.Layers, func(p *pb.Layer) bool { return p.Id == l.Parent })
		if i < 0 {
			break
		}
		if l = v.Layers[i]; isBase(l) {
			return l
		}
	}
	return nil
}

// isBase reports whether a layer is a snapshot that the driver keeps only for clones.
func isBase(l *pb.Layer) bool {
	return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && state.OwnerOf(l) == state.OwnerClone && strings.HasPrefix(l.Name, basePrefix)
}

// differ reports whether two snapshots of v may differ.
func (d *driver) differ(ctx context.Context, v *pb.Volume, a, b *pb.Layer) bool {
	if a.SizeBytes != b.SizeBytes || !slices.Equal(a.Keys, b.Keys) || !bytes.Equal(a.KeyCheck, b.KeyCheck) {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, compareWait)
	defer cancel()
	return volumeops.Volumes(d.s).Diff(ctx, &pb.DiffRequest{Volume: v.Name, From: a.Name, To: b.Name}, func(*pb.Range) error { return errors.New("changed") }) != nil
}

// mustFlatten reports whether a new clone has to be flattened to keep within cairn's limits.
func (d *driver) mustFlatten(ctx context.Context, v *pb.Volume) (bool, error) {
	for depth := 1; v.Origin != nil; depth++ {
		parent, err := d.s.Meta.Volume(ctx, handle{volume: v.Origin.VolumeId}.ref())
		if status.Of(err) == status.NotFound { // another tenant's
			return false, nil
		}
		if err != nil {
			return false, err
		}
		ofBase := slices.ContainsFunc(parent.Layers, func(l *pb.Layer) bool { return l.Id == v.Origin.Layer && isBase(l) })
		if depth >= d.limits.deep || depth == 1 && ofBase && state.CountSnapshots(parent).Clones > d.limits.crowded {
			return true, nil
		}
		v = parent
	}
	return false, nil
}

// canFlatten reports whether v is a clone that a task could flatten now.
func canFlatten(v *pb.Volume) bool {
	n := state.CountSnapshots(v)
	return v.Origin != nil && n.Users+n.Clones+n.Others == 0 && !v.Parting && v.ShrunkFrom == 0 && v.RestoredUnixNs == 0
}

// flattenLock names the lock that marks the driver's own flatten of v. A mark in the task's arguments
// would keep a user's flatten from joining it.
func flattenLock(v *pb.Volume) string { return fmt.Sprintf("csi-flatten-%d", v.Id) }

func flattenTask(v *pb.Volume) admin.TaskSpec {
	spec := volumeops.FlattenTask(v)
	spec.Summary += " for Kubernetes"
	spec.Scope.Locks = append(spec.Scope.Locks, flattenLock(v))
	return spec
}

// flattens reports whether t is a task that the driver has started to flatten v.
func flattens(t *pb.Task, v *pb.Volume) bool {
	ours := slices.Contains(t.Scope.GetLocks(), flattenLock(v)) || reason.FromOlderDriver(t)
	return ours && t.Kind == state.FlattenKind && slices.Contains(t.Scope.GetWriteVolumes(), v.Id)
}

// startFlatten starts a task that flattens v, unless there is one. The task outlives the driver.
func (d *driver) startFlatten(ctx context.Context, v *pb.Volume) error {
	if err := volumeops.Snapshots(d.s).ClearUnfinished(ctx, v); err != nil {
		return err
	}
	_, err := admin.Tasks(d.s).Start(ctx, flattenTask(v))
	if status.Of(err) == status.Unsupported { // no host is in service; the next sweep tries again
		return nil
	}
	return err
}

// endFlatten ends the driver's flatten of v, which would hold up a snapshot or the deletion. It waits
// for one that is required, and cancels one that is optional or stuck. What was copied is not lost.
func (d *driver) endFlatten(ctx context.Context, v *pb.Volume) error {
	if v.Origin == nil {
		return nil
	}
	required := v.Tags[flattenTag] != "" && canFlatten(v)
	if required {
		if err := d.startFlatten(ctx, v); err != nil {
			return err
		}
	}
	for {
		t, err := admin.Tasks(d.s).Unfinished(ctx, func(t *pb.Task) bool { return flattens(t, v) })
		if t == nil || err != nil {
			return err
		}
		if !required || t.State == pb.TaskState_TASK_STATE_WAITING || t.State == pb.TaskState_TASK_STATE_PAUSED {
			if err := admin.Tasks(d.s).Cancel(ctx, t.Id); err != nil && status.Of(err) != status.Conflict { // it has just ended
				return err
			}
		}
		if linux.Sleep(ctx, pollEvery) != nil {
			return status.Errorf(status.Timeout, "volume %s is still being flattened: follow that with `cairn task wait %d`", v.Name, t.Id)
		}
	}
}
