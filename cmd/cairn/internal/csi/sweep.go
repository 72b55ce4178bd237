// This file removes what Kubernetes will not ask to have removed: abandoned volumes that are needed no
// longer, and the leftovers of interrupted calls.
//
// A listing only suggests what to remove. The metadata service checks each deletion again, so a listing
// that is out of date, or a second controller, cannot make the driver remove what a snapshot, a clone or
// a client needs. It does not check the tag: a volume that is undeleted between the sweep's last read and
// its command is deleted, and has to be undeleted again.

package csi

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sweepEvery   = time.Minute
	sweepPause   = time.Second      // at least, between two sweeps
	leftoverAge  = 10 * time.Minute // after which no call is still working on an object
	flattenPause = time.Hour        // after a flatten has failed or was cancelled
	maxFlattens  = 8                // that sweeps have under way
)

// sweepSoon asks for a sweep without waiting for it.
func (d *driver) sweepSoon() {
	select {
	case d.dirty <- struct{}{}:
	default:
	}
}

// keepSweeping sweeps until ctx ends.
func (d *driver) keepSweeping(ctx context.Context) {
	for ctx.Err() == nil {
		pass, cancel := context.WithTimeout(ctx, callWait)
		err := d.sweep(pass, time.Now().Add(-leftoverAge))
		if d.faults.Note(retry.Work{Kind: noteSweep}, err); err != nil && ctx.Err() == nil {
			d.cfg.Log.Warn("cannot clean up; will retry", "why", status.Plain(err))
		}
		cancel()
		_ = linux.Sleep(ctx, sweepPause) // the loop checks ctx
		select {
		case <-d.dirty:
		case <-time.After(sweepEvery):
		case <-ctx.Done():
		}
	}
}

// inventory is what a sweep knows about the cluster.
type inventory struct {
	cluster string
	volumes []*pb.Volume                   // those that may concern the driver, in order of id
	clones  map[uint64]int                 // by parent, not counting deleted ones
	cloned  map[volumeops.SnapshotKey]bool // the snapshots that have clones, deleted or not
}

var madeByDriver = lazy.Regexp(`^` + prefix + `[0-9a-f]{40}$`)

func (d *driver) takeInventory(ctx context.Context) (*inventory, error) {
	cluster, err := d.clusterID(ctx)
	if err != nil {
		return nil, err
	}
	x := &inventory{cluster: cluster, clones: map[uint64]int{}, cloned: map[volumeops.SnapshotKey]bool{}}
	take := func(v *pb.Volume) error {
		if o := v.Origin; o != nil {
			x.cloned[volumeops.SnapshotKey{Volume: o.VolumeId, Layer: o.Layer}] = true
		}
		if v.DeletedUnixNs > 0 {
			return nil
		}
		x.clones[v.Origin.GetVolumeId()]++
		if v.RestoredUnixNs == 0 && (v.Tags[nameTag] != "" || abandoned(v) || madeByDriver().MatchString(v.Name) || slices.ContainsFunc(v.Layers, isBase)) {
			x.volumes = append(x.volumes, v)
		}
		return nil
	}
	if err := volumeops.Volumes(d.s).Each(ctx, volumeops.AllVolumes(), take); err != nil {
		return nil, err
	}
	return x, volumeops.Volumes(d.s).Each(ctx, volumeops.DeletedVolumes(), take)
}

// sweep makes one pass. It takes an incomplete object for a leftover if it was created before old.
func (d *driver) sweep(ctx context.Context, old time.Time) error {
	x, err := d.takeInventory(ctx)
	if err != nil {
		return err
	}
	var errs []error
	for _, v := range slices.Backward(x.volumes) { // clones come before their parents
		if err := d.sweepVolume(ctx, x, v, old.UnixNano()); status.Of(err) != status.NotFound {
			errs = append(errs, err)
		}
	}
	return errors.Join(append(errs, d.startFlattens(ctx, x))...)
}

func (d *driver) sweepVolume(ctx context.Context, x *inventory, v *pb.Volume, oldUnixNs int64) error {
	unfinished := madeByDriver().MatchString(v.Name) && v.Origin != nil && len(v.Tags) == 0 && len(v.Layers) == 0 &&
		v.WriterHost == "" && (v.ChunkCount == 0 || v.WrappedBy != "" && v.ChunkCount == 1 || v.Parting) && v.CreatedUnixNs < oldUnixNs
	if unfinished { // either this succeeds, or a late CreateVolume does
		if err := volumeops.Volumes(d.s).Update(ctx, volumeops.UpdateVolume{Name: byID(v), IfTags: map[string]string{nameTag: ""}, SetTags: deletedNow()}); err != nil {
			return err
		}
	}
	if (unfinished || abandoned(v)) && state.UsersSnapshot(v) == nil && x.clones[v.Id] == 0 {
		now, err := d.read(ctx, byID(v))
		if err != nil || !abandoned(now.Volume) { // it may have been undeleted
			return err
		}
		if err := d.releaseAndRemove(ctx, now); err != nil {
			return err
		}
		x.clones[v.Origin.GetVolumeId()]--
		d.cfg.Log.Info("deleted a volume that nothing needs any more", "volume", v.Name, "id", v.Id)
		return nil
	}
	var errs []error
	for _, l := range v.Layers {
		if isBase(l) && len(l.Holds) == 0 && l.CreatedUnixNs < oldUnixNs && !x.cloned[volumeops.SnapshotKey{Volume: v.Id, Layer: l.Id}] {
			errs = append(errs, volumeops.Snapshots(d.s).MarkDeleted(ctx, byID(v), l.Name))
		}
	}
	return errors.Join(errs...)
}

// releaseAndRemove deletes an abandoned volume, after it has stopped the copy that cairn makes of a
// clone of another tenant's volume.
func (d *driver) releaseAndRemove(ctx context.Context, v found) error {
	if v.Parting && v.Borrowed {
		if err := volumeops.Volumes(d.s).Detach(ctx, volumeops.DetachVolume{Name: v.Name}); err != nil {
			return err
		}
	}
	return d.removeVolume(ctx, v)
}

// startFlattens flattens the clones that require it, and those that alone keep an abandoned volume.
func (d *driver) startFlattens(ctx context.Context, x *inventory) error {
	kept := map[uint64]bool{}
	var todo []*pb.Volume
	for _, v := range x.volumes {
		kept[v.Id] = abandoned(v) && state.UsersSnapshot(v) == nil && x.clones[v.Id] == 1
		if v.Tags[nameTag] != "" && !abandoned(v) && canFlatten(v) && (v.Tags[flattenTag] != "" || kept[v.Origin.VolumeId]) {
			todo = append(todo, v)
		}
	}
	if len(todo) == 0 {
		return nil
	}
	tasks, err := admin.Tasks(d.s).List(ctx)
	if err != nil {
		return err
	}
	var errs []error
	room := maxFlattens
	for _, v := range todo {
		i := slices.IndexFunc(tasks, func(t *pb.Task) bool {
			return flattens(t, v) && (!admin.TaskEnded(t) || time.Since(time.Unix(0, t.EndedUnixNs)) < flattenPause)
		})
		if i < 0 && room > 0 {
			errs = append(errs, d.startFlatten(ctx, v))
		}
		if i < 0 || !admin.TaskEnded(tasks[i]) {
			room--
		}
	}
	return errors.Join(errs...)
}
