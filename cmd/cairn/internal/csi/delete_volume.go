// This file deletes volumes. One that snapshots or clones still need is only marked as abandoned. It
// remains an ordinary volume, so that cairn keeps repairing it, until sweep deletes it.

package csi

import (
	"context"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// deleteTries limits the attempts of one call to delete a volume that is changing or borrowed.
const deleteTries = 50

// DeleteVolume implements csi.ControllerServer.
func (d *driver) DeleteVolume(ctx context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	defer d.sweepSoon() // its parent may be needed no longer
	for try := 1; ; try++ {
		v, err := d.volume(ctx, r.VolumeId)
		if err != nil {
			return &csi.DeleteVolumeResponse{}, unlessGone(err)
		}
		if h, _ := parseHandle(r.VolumeId); v.Tags[nameTag] == "" && (v.Tags[adoptedTag] == "" || h != v.handle()) {
			return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s was not created by this driver, so it is not deleted: set the reclaim policy to Retain, "+
				"or use the PersistentVolume that `cairn csi pv %[1]s --delete` prints", v.Name)
		}
		err = d.abandon(ctx, v)
		k := status.Of(err)
		if k == status.OK || k == status.NotFound {
			return &csi.DeleteVolumeResponse{}, nil
		}
		if again := k == status.Conflict || k == status.Held && !inUse(v.Volume) && (v.Borrowed || try == 1); !again || try == deleteTries || linux.Sleep(ctx, pollEvery) != nil {
			return nil, err
		}
	}
}

// inUse reports whether a volume is attached for a client, and not only for a command or a repair.
func inUse(v *pb.Volume) bool { return v.HolderHost != "" && !v.Borrowed && !v.Maintenance }

// abandon deletes a volume, or marks it for deletion if it is still needed.
func (d *driver) abandon(ctx context.Context, v found) error {
	if inUse(v.Volume) {
		return status.Errorf(status.Held, "volume %s is attached on host %s: detach it first", v.Name, v.HolderHost)
	}
	if err := d.endFlatten(ctx, v.Volume); err != nil {
		return err
	}
	needed := state.UsersSnapshot(v.Volume) != nil || v.Parting // cairn copies such a clone by itself, and has borrowed it for that
	if !needed && len(v.Layers) > 0 {
		clones, err := volumeops.Snapshots(d.s).Clones(ctx)
		if err != nil {
			return err
		}
		for k := range clones {
			needed = needed || k.Volume == v.Id
		}
	}
	if !needed {
		return d.removeVolume(ctx, v)
	}
	tags := deletedNow()
	tags[keepTag] = units.Span(d.keepOf(v.Volume)) // the driver of another Kubernetes cluster may sweep it
	return volumeops.Volumes(d.s).Update(ctx, volumeops.UpdateVolume{Name: byID(v.Volume), IfTags: map[string]string{nodeTag: v.Tags[nodeTag]},
		SetTags: tags, RemoveTags: publishTags})
}

func deletedNow() map[string]string {
	return map[string]string{deletedTag: units.Time(time.Now().UnixNano())}
}

// keepOf returns for how long v can be undeleted.
func (d *driver) keepOf(v *pb.Volume) time.Duration {
	if keep, err := units.ParseSpan(v.Tags[keepTag]); err == nil {
		return keep
	}
	return d.cfg.Keep
}

// removeVolume deletes a volume that nothing needs.
func (d *driver) removeVolume(ctx context.Context, v found) error {
	keep := d.keepOf(v.Volume)
	unfinished := v.Tags[nameTag] == "" && v.Tags[adoptedTag] == "" && v.WriterHost == "" && v.Origin != nil
	if unfinished {
		keep = 0
	}
	return volumeops.Volumes(d.s).RemoveUnneeded(ctx, v.Volume, keep, unfinished)
}
