// This file creates volumes, either empty or from a snapshot or another volume, and deletes them.

package csi

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Kubernetes names are longer than cairn's volume names and allow other characters. A volume is
// therefore named after a hash of its Kubernetes name, which is kept in a tag.
const (
	prefix      = "csi-"       // prefix of the volumes and snapshots that this driver creates
	nameTag     = "csi-name"   // the volume's Kubernetes name
	nodeTag     = "csi-node"   // the node to which the volume is published
	modeTag     = "csi-mode"   // the mode in which it is published
	basePrefix  = "csi-base-"  // prefix of the internal snapshot from which a volume is cloned
	groupPrefix = "csi-group-" // prefix of group snapshots
)

func hashed(name string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(name)))[:40] }

// Default size and granularity of volumes.
const (
	defaultBytes = 10 << 30
	stepBytes    = 1 << 20 // sizes are multiples of this
)

// sizeOf returns the size for a capacity range, which is at least least.
func sizeOf(r *csi.CapacityRange, least uint64) (uint64, error) {
	want, limit := r.GetRequiredBytes(), r.GetLimitBytes()
	if want < 0 || limit < 0 || limit > 0 && want > limit {
		return 0, gstatus.Errorf(codes.OutOfRange, "invalid capacity range: %d to %d bytes", want, limit)
	}
	n := max(uint64(want), least)
	if n == 0 {
		n = defaultBytes
		if limit > 0 {
			n = min(n, uint64(limit)/stepBytes*stepBytes)
		}
	}
	n = (n + stepBytes - 1) / stepBytes * stepBytes
	if n == 0 || limit > 0 && n > uint64(limit) {
		return 0, gstatus.Errorf(codes.OutOfRange, "the size must be a multiple of %s and at least %s: no such size is between %d and %d bytes", ids.FormatSize(stepBytes), ids.FormatSize(max(n, stepBytes)), want, limit)
	}
	return n, nil
}

// CreateVolume implements csi.ControllerServer.
func (d *driver) CreateVolume(ctx context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	if r.Name == "" {
		return nil, missing("name")
	}
	if why, err := supported(r.VolumeCapabilities); err != nil || why != "" {
		return nil, cmp.Or(err, gstatus.Error(codes.InvalidArgument, why))
	}
	op, err := parameters(r.Parameters, r.MutableParameters)
	if err != nil {
		return nil, err
	}
	at, err := d.accessible(ctx, r.AccessibilityRequirements)
	if err != nil {
		return nil, err
	}
	leave, err := d.tryLock(r.Name)
	if err != nil {
		return nil, err
	}
	defer leave()
	op.Name = prefix + hashed(r.Name)
	op.Tags = map[string]string{nameTag: r.Name}
	from, err := d.source(ctx, r.VolumeContentSource)
	if err != nil {
		return nil, err
	}
	if from != nil {
		op.Tags[sourceTag] = from.tag()
	}
	if op.SizeBytes, err = sizeOf(r.CapacityRange, from.bytes()); err != nil {
		return nil, err
	}
	v, err := d.s.Meta.Volume(ctx, op.Name)
	switch {
	case status.Of(err) == status.NotFound:
		v, err = d.create(ctx, op, from)
	case err == nil:
		err = d.checkCompatible(v, r, from, op)
		if err == nil && len(v.Tags) == 0 { // an earlier attempt was interrupted
			v, err = d.finish(ctx, v, op)
		}
	}
	if err != nil {
		return nil, err
	}
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{CapacityBytes: int64(v.SizeBytes), VolumeId: volumeID(v), ContentSource: r.VolumeContentSource, AccessibleTopology: at}}, nil
}

func volumeID(v *pb.Volume) string { return strconv.FormatUint(v.Id, 10) }

// checkCompatible returns AlreadyExists if an existing volume does not match the request.
func (d *driver) checkCompatible(v *pb.Volume, r *csi.CreateVolumeRequest, from *contentSource, op *admin.CreateVolume) error {
	limit := uint64(r.GetCapacityRange().GetLimitBytes())
	if v.SizeBytes < op.SizeBytes || limit > 0 && v.SizeBytes > limit || r.GetCapacityRange().GetRequiredBytes() == 0 && limit == 0 && from == nil && v.SizeBytes != op.SizeBytes {
		return gstatus.Errorf(codes.AlreadyExists, "volume %s already exists with a size of %s", r.Name, ids.FormatSize(v.SizeBytes))
	}
	if was := v.Tags[sourceTag]; len(v.Tags) > 0 && was != from.tag() {
		return gstatus.Errorf(codes.AlreadyExists, "volume %s already exists with a different content source", r.Name)
	}
	return nil
}

// sourceTag records a volume's content source.
const sourceTag = "csi-source"

// contentSource is the snapshot or volume from which a new volume is cloned.
type contentSource struct {
	volume   *pb.Volume
	snapshot string // "": the volume's current contents
	size     uint64
}

func (o *contentSource) bytes() uint64 {
	if o == nil {
		return 0
	}
	return o.size
}

func (o *contentSource) tag() string {
	if o == nil {
		return ""
	}
	return strings.TrimSuffix(volumeID(o.volume)+"@"+o.snapshot, "@")
}

// source resolves a request's content source. It returns nil for an empty volume.
func (d *driver) source(ctx context.Context, from *csi.VolumeContentSource) (*contentSource, error) {
	switch {
	case from == nil:
		return nil, nil
	case from.GetVolume() != nil:
		v, err := d.volume(ctx, from.GetVolume().VolumeId)
		if err != nil {
			return nil, err
		}
		return &contentSource{volume: v, size: v.SizeBytes}, nil
	case from.GetSnapshot() != nil:
		v, l, err := d.snapshot(ctx, from.GetSnapshot().SnapshotId)
		if err != nil {
			return nil, err
		}
		return &contentSource{volume: v, snapshot: l.Name, size: l.SizeBytes}, nil
	}
	return nil, gstatus.Error(codes.InvalidArgument, "the content source must be a volume or a snapshot")
}

// create creates an empty volume or a clone.
func (d *driver) create(ctx context.Context, op *admin.CreateVolume, from *contentSource) (*pb.Volume, error) {
	if from == nil {
		return d.s.Volumes().Create(ctx, *op)
	}
	name := from.snapshot
	if name == "" {
		name = basePrefix + strings.TrimPrefix(op.Name, prefix)
		if layerOf(from.volume, name) == nil {
			if _, err := d.s.Snapshots().CreateOwned(ctx, name, []string{from.volume.Name}, state.OwnerClone); err != nil {
				return nil, err
			}
		}
	}
	clone := admin.CloneSnapshot{Volume: from.volume.Name, Snapshot: name, Name: op.Name, WrappedBy: op.WrappedBy}
	if op.Tenant != "" {
		clone.Tenant = &op.Tenant
	}
	v, err := d.s.Snapshots().Clone(ctx, clone)
	if err != nil {
		if from.snapshot == "" { // it would have gone with the clone; refused if the clone exists after all
			_ = d.s.Snapshots().MarkDeleted(ctx, from.volume.Name, name) // otherwise the next attempt uses it
		}
		return nil, err
	}
	return d.finish(ctx, v, op)
}

// finish sets a clone's size, replica count and QoS. It sets the tags last, because they mark the
// clone as complete.
func (d *driver) finish(ctx context.Context, v *pb.Volume, op *admin.CreateVolume) (*pb.Volume, error) {
	if v.SizeBytes < op.SizeBytes {
		if err := d.s.Volumes().Grow(ctx, v.Name, op.SizeBytes); err != nil {
			return nil, err
		}
	}
	update := admin.UpdateVolume{Name: v.Name, SetTags: op.Tags, QoS: op.QoS}
	if op.Replicas != v.Replicas {
		update.Replicas = op.Replicas
	}
	if err := d.s.Volumes().Update(ctx, update); err != nil {
		return nil, err
	}
	return d.s.Meta.Volume(ctx, v.Name)
}

// DeleteVolume implements csi.ControllerServer.
func (d *driver) DeleteVolume(ctx context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	v, err := d.volume(ctx, r.VolumeId)
	if gstatus.Code(err) == codes.NotFound {
		return &csi.DeleteVolumeResponse{}, nil
	}
	if err != nil {
		return nil, err
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && state.OwnerOf(l) == "" { // cairn's own go with the volume
			return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s has snapshots: delete them first", v.Name)
		}
	}
	if err := d.s.Volumes().FlattenClones(ctx, v, 0); err != nil {
		return nil, err
	}
	if err := d.s.Volumes().Remove(ctx, v.Name, 0, false); err != nil && status.Of(err) != status.NotFound {
		return nil, err
	}
	return &csi.DeleteVolumeResponse{}, nil
}

// parameters parses the parameters of a StorageClass and a VolumeAttributesClass.
func parameters(fixed, mutable map[string]string) (*admin.CreateVolume, error) {
	op := &admin.CreateVolume{}
	rest := maps.Clone(fixed)
	take := func(key string) string {
		s := rest[key]
		delete(rest, key)
		return s
	}
	op.Domain, op.Tenant, op.WrappedBy = take("domain"), take("tenant"), take("encrypt")
	if thick := take("thick"); thick != "" {
		var err error
		if op.Thick, err = strconv.ParseBool(thick); err != nil {
			return nil, gstatus.Errorf(codes.InvalidArgument, "invalid value %q for thick: use true or false", thick)
		}
	}
	changes, err := parseMutable(mutable, rest)
	if err != nil {
		return nil, err
	}
	op.Replicas, op.QoS = changes.replicas, changes.qos()
	for key := range rest {
		if !strings.HasPrefix(key, "csi.storage.k8s.io/") {
			return nil, gstatus.Errorf(codes.InvalidArgument, "unknown parameter %s: valid parameters are domain, tenant, encrypt, thick, %s", key, strings.Join(mutableNames, ", "))
		}
	}
	return op, nil
}
