// This file creates and deletes snapshots.

package csi

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// kubernetesPrefix begins the parameters that the sidecars add to those of a class.
const kubernetesPrefix = "csi.storage.k8s.io/"

// snapshot is a snapshot with its volume, which may be abandoned.
type snapshot struct {
	*pb.Layer
	of found
}

// layerOf returns a volume's snapshot with the given name, or nil.
func layerOf(v *pb.Volume, name string) *pb.Layer {
	i := slices.IndexFunc(v.Layers, func(l *pb.Layer) bool { return l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == name })
	if i < 0 {
		return nil
	}
	return v.Layers[i]
}

// snapshot returns the snapshot with a CSI snapshot ID.
func (d *driver) snapshot(ctx context.Context, id string) (snapshot, error) {
	volume, name := ids.ParseName(id)
	v, err := d.lookup(ctx, volume)
	if err != nil {
		return snapshot{}, err
	}
	l := layerOf(v.Volume, name)
	if l == nil {
		return snapshot{}, status.Errorf(status.NotFound, "there is no snapshot %q", id)
	}
	return snapshot{l, v}, nil
}

func (s snapshot) view() *csi.Snapshot {
	w := &csi.Snapshot{SnapshotId: ids.SnapshotName(s.of.handle().String(), s.Name), SourceVolumeId: s.of.issued().String(), SizeBytes: int64(s.SizeBytes),
		CreationTime: timestamppb.New(time.Unix(0, s.CreatedUnixNs)), ReadyToUse: true}
	if strings.HasPrefix(s.Name, groupPrefix) {
		w.GroupSnapshotId = inCluster(s.Name, s.of.cluster)
	}
	return w
}

// madeByCSI reports whether a snapshot's name is that of a VolumeSnapshot.
func madeByCSI(name string) bool {
	return strings.HasPrefix(name, prefix) && !strings.HasPrefix(name, basePrefix)
}

// snapshotsOf returns the snapshots of v whose names want accepts.
func snapshotsOf(v found, want func(name string) bool) (out []snapshot) {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && want(l.Name) {
			out = append(out, snapshot{l, v})
		}
	}
	return out
}

// snapshots returns the snapshots of all volumes whose names want accepts.
func (d *driver) snapshots(ctx context.Context, want func(name string) bool) (out []snapshot, err error) {
	all, err := d.volumes(ctx, func(v *pb.Volume) bool { return len(snapshotsOf(found{Volume: v}, want)) > 0 })
	for _, v := range all {
		out = append(out, snapshotsOf(v, want)...)
	}
	return out, err
}

// named returns the snapshots with a name: one, or the members of a group.
func (d *driver) named(ctx context.Context, name string) ([]snapshot, error) {
	return d.snapshots(ctx, func(n string) bool { return n == name })
}

// describe returns NAMESPACE/NAME of the Kubernetes object of a kind, if the sidecar has passed them.
func describe(parameters map[string]string, kind string) string {
	at := kubernetesPrefix + kind
	return shortened(strings.Trim(parameters[at+"/namespace"]+"/"+parameters[at+"/name"], "/"), state.MaxDescriptionBytes)
}

// takeOnce returns the snapshots with a name, and first takes them of the volumes with the CSI volume
// IDs sources if there are none. The result is in the order of sources, which must be distinct.
func (d *driver) takeOnce(ctx context.Context, name, description string, sources []string) ([]*csi.Snapshot, error) {
	leave, err := d.tryLock("snapshot " + name)
	if err != nil {
		return nil, err
	}
	defer leave()
	all, err := d.named(ctx, name)
	if err == nil && len(all) == 0 {
		if err = d.take(ctx, name, description, sources); err == nil || status.Of(err) == status.Exists { // another controller was faster
			all, err = d.named(ctx, name)
		}
	}
	if err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, gstatus.Errorf(codes.Aborted, "snapshot %s has just been deleted", name)
	}
	var out []*csi.Snapshot
	for _, id := range sources {
		i := slices.IndexFunc(all, func(s snapshot) bool { return s.of.has(id) })
		if i < 0 || len(all) != len(sources) {
			return nil, gstatus.Errorf(codes.AlreadyExists, "snapshot %s already exists with another source, such as volume %s", name, all[0].of.issued())
		}
		w := all[i].view()
		w.SourceVolumeId, out = id, append(out, w)
	}
	return out, nil
}

func (d *driver) take(ctx context.Context, name, description string, sources []string) error {
	var names []string
	for _, id := range sources {
		v, err := d.volume(ctx, id)
		if err == nil {
			err = d.endFlatten(ctx, v.Volume)
		}
		if err != nil {
			return err
		}
		names = append(names, v.Name)
	}
	return volumeops.Snapshots(d.s).CreateDescribed(ctx, name, description, names)
}

// CreateSnapshot implements csi.ControllerServer.
func (d *driver) CreateSnapshot(ctx context.Context, r *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	if r.Name == "" {
		return nil, missing("name")
	}
	if r.SourceVolumeId == "" {
		return nil, missing("source_volume_id")
	}
	for key := range r.Parameters {
		if !strings.HasPrefix(key, kubernetesPrefix) {
			return nil, gstatus.Errorf(codes.InvalidArgument, "unknown parameter %s: snapshots take no parameters", key)
		}
	}
	taken, err := d.takeOnce(ctx, prefix+hashed(r.Name), describe(r.Parameters, "volumesnapshot"), []string{r.SourceVolumeId})
	if err != nil {
		return nil, err
	}
	return &csi.CreateSnapshotResponse{Snapshot: taken[0]}, nil
}

// DeleteSnapshot implements csi.ControllerServer.
func (d *driver) DeleteSnapshot(ctx context.Context, r *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	if r.SnapshotId == "" {
		return nil, missing("snapshot_id")
	}
	s, err := d.snapshot(ctx, r.SnapshotId)
	switch {
	case err != nil:
		return &csi.DeleteSnapshotResponse{}, unlessGone(err)
	case strings.HasPrefix(s.Name, groupPrefix):
		return nil, gstatus.Errorf(codes.InvalidArgument, "snapshot %s belongs to a group snapshot: delete the group instead", r.SnapshotId)
	case !madeByCSI(s.Name) && s.of.Tags[nameTag] == "" && s.of.Tags[adoptedTag] == "":
		return nil, gstatus.Errorf(codes.FailedPrecondition, "neither snapshot %s nor its volume %s was created by this driver, so it is not deleted: "+
			"set the deletion policy to Retain, or run `cairn snapshot rm %[2]s@%[1]s`", s.Name, s.of.Name)
	}
	return &csi.DeleteSnapshotResponse{}, d.removeSnapshot(ctx, s)
}

// removeSnapshot deletes a snapshot. Its data stays for as long as clones read from it.
func (d *driver) removeSnapshot(ctx context.Context, s snapshot) error {
	defer d.sweepSoon() // its volume may be needed no longer
	return unlessGone(volumeops.Snapshots(d.s).RemoveAfterClones(ctx, s.of.Id, s.Name))
}
