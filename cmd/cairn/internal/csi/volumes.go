// This file creates volumes, either empty or from a snapshot or another volume.

package csi

import (
	"cmp"
	"context"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Default size and granularity of volumes.
const (
	defaultBytes = 10 << 30
	stepBytes    = 1 << 20   // sizes are multiples of this
	minXFSBytes  = 300 << 20 // mkfs.xfs refuses less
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
	v, err := d.existing(ctx, op.Name)
	if status.Of(err) == status.NotFound {
		if err = d.create(ctx, r, op); err == nil || status.Of(err) == status.Exists { // another controller was faster
			v, err = d.read(ctx, op.Name)
		}
	}
	if err == nil && len(v.Tags) == 0 {
		v, err = d.finish(ctx, r, op, v)
	}
	if err == nil {
		err = checkCompatible(r, v.Volume)
	}
	if err != nil {
		return nil, err
	}
	return &csi.CreateVolumeResponse{Volume: &csi.Volume{CapacityBytes: int64(v.SizeBytes), VolumeId: v.issued().String(), ContentSource: r.VolumeContentSource, AccessibleTopology: at}}, nil
}

// existing returns the volume that an earlier request of the same name has made. An abandoned one gives
// up its name instead.
func (d *driver) existing(ctx context.Context, name string) (found, error) {
	v, err := d.read(ctx, name)
	if err != nil || !abandoned(v.Volume) {
		return v, err
	}
	if err := volumeops.Volumes(d.s).Rename(ctx, byID(v.Volume), name+"-"+strconv.FormatUint(v.Id, 10)); err != nil {
		return found{}, err
	}
	return found{}, status.NotFound
}

// formatOf returns ext4, xfs or block.
func formatOf(r *csi.CreateVolumeRequest) string {
	for _, c := range r.VolumeCapabilities {
		if m := c.GetMount(); m != nil {
			return cmp.Or(m.FsType, "ext4")
		}
	}
	return "block"
}

// sizeFor returns the size of a new volume whose content source has least bytes.
func sizeFor(r *csi.CreateVolumeRequest, least uint64) (uint64, error) {
	n, err := sizeOf(r.CapacityRange, least)
	if err == nil && n < minXFSBytes && formatOf(r) == "xfs" {
		return sizeOf(r.CapacityRange, minXFSBytes)
	}
	return n, err
}

// tagsFor returns the tags of a new volume.
func tagsFor(r *csi.CreateVolumeRequest, cluster string) map[string]string {
	tags := map[string]string{}
	for tag, value := range map[string]string{nameTag: r.Name, clusterTag: cluster, sourceTag: sourceOf(r), formatTag: formatOf(r), keepTag: r.Parameters["keep"],
		claimTag: r.Parameters[kubernetesPrefix+"pvc/name"], namespaceTag: r.Parameters[kubernetesPrefix+"pvc/namespace"]} {
		if value != "" {
			tags[tag] = shortened(value, maxTagBytes-len(tag))
		}
	}
	return tags
}

// sourceOf returns the bare handle of a request's content source, or "".
func sourceOf(r *csi.CreateVolumeRequest) string {
	from := r.VolumeContentSource
	if from == nil {
		return ""
	}
	volume, snapshot := ids.ParseName(cmp.Or(from.GetVolume().GetVolumeId(), from.GetSnapshot().GetSnapshotId()))
	h, _ := parseHandle(volume)
	return strings.TrimSuffix(handle{volume: h.volume}.String()+"@"+snapshot, "@")
}

// checkCompatible returns AlreadyExists if an existing volume does not match the request.
func checkCompatible(r *csi.CreateVolumeRequest, v *pb.Volume) error {
	want, limit := uint64(r.CapacityRange.GetRequiredBytes()), uint64(r.CapacityRange.GetLimitBytes())
	switch {
	case abandoned(v):
		return gstatus.Errorf(codes.Aborted, "volume %s has just been deleted", r.Name)
	case v.Tags[nameTag] == "":
		return gstatus.Errorf(codes.AlreadyExists, "volume %s exists, but was not created by this driver: rename it", v.Name)
	case v.SizeBytes < want || limit > 0 && v.SizeBytes > limit || want == 0 && limit == 0 && r.VolumeContentSource == nil && v.SizeBytes != defaultBytes:
		return gstatus.Errorf(codes.AlreadyExists, "volume %s already exists with a size of %s", r.Name, ids.FormatSize(v.SizeBytes))
	case v.Tags[sourceTag] != sourceOf(r):
		return gstatus.Errorf(codes.AlreadyExists, "volume %s already exists with a different content source", r.Name)
	}
	return nil
}

// contentSource is the snapshot or volume from which a new volume is cloned.
type contentSource struct {
	volume   *pb.Volume
	snapshot string // "": the volume's current contents
	size     uint64
}

// source resolves a request's content source.
func (d *driver) source(ctx context.Context, from *csi.VolumeContentSource) (*contentSource, error) {
	switch {
	case from.GetVolume() != nil:
		v, err := d.volume(ctx, from.GetVolume().VolumeId)
		if err != nil {
			return nil, err
		}
		return &contentSource{volume: v.Volume, size: v.SizeBytes}, d.endFlatten(ctx, v.Volume)
	case from.GetSnapshot() != nil:
		s, err := d.snapshot(ctx, from.GetSnapshot().SnapshotId)
		if err != nil {
			return nil, err
		}
		return &contentSource{volume: s.of.Volume, snapshot: s.Name, size: s.SizeBytes}, nil
	}
	return nil, gstatus.Error(codes.InvalidArgument, "the content source must be a volume or a snapshot")
}

// create creates an empty volume, or a clone that finish completes.
func (d *driver) create(ctx context.Context, r *csi.CreateVolumeRequest, op *volumeops.CreateVolume) error {
	if r.VolumeContentSource != nil {
		from, err := d.source(ctx, r.VolumeContentSource)
		if err != nil {
			return err
		}
		if _, err := sizeFor(r, from.size); err != nil {
			return err
		}
		if has := from.volume.Domain; op.Domain != "" && op.Domain != "host" && op.Domain != has {
			return gstatus.Errorf(codes.InvalidArgument, "a clone has one replica per %s, like its source, and not per %s: use a StorageClass without that domain", has, op.Domain)
		}
		return d.clone(ctx, op, from)
	}
	cluster, err := d.clusterID(ctx)
	if err != nil {
		return err
	}
	if op.SizeBytes, err = sizeFor(r, 0); err != nil {
		return err
	}
	op.Tags = tagsFor(r, cluster)
	_, err = volumeops.Volumes(d.s).Create(ctx, *op)
	return err
}

// finish sets a clone's size, replica count and QoS. It sets the tags last, because they mark the
// clone as complete; without them, sweep deletes it. finish leaves any other volume as it is.
func (d *driver) finish(ctx context.Context, r *csi.CreateVolumeRequest, op *volumeops.CreateVolume, v found) (found, error) {
	parent, _ := ids.ParseName(sourceOf(r))
	flattened := v.Origin == nil && v.WrappedBy != "" && v.WriterHost == "" // cairn flattens a clone of another tenant's volume by itself
	if parent == "" || !flattened && parent != (handle{volume: v.Origin.GetVolumeId()}).String() {
		return v, nil
	}
	size, err := sizeFor(r, v.SizeBytes)
	if err == nil && size > v.SizeBytes {
		err = volumeops.Volumes(d.s).Grow(ctx, byID(v.Volume), size)
	}
	if err != nil {
		return v, err
	}
	update := volumeops.UpdateVolume{Name: byID(v.Volume), IfTags: map[string]string{deletedTag: ""}, SetTags: tagsFor(r, v.cluster), QoSChange: op.QoSChange}
	if op.Replicas != v.Replicas || v.ReplicasWanted > 0 {
		update.Replicas = op.Replicas
	}
	flatten, err := d.mustFlatten(ctx, v.Volume)
	if err != nil {
		return v, err
	}
	if flatten {
		update.SetTags[flattenTag] = "true"
		defer d.sweepSoon()
	}
	if err := volumeops.Volumes(d.s).Update(ctx, update); err != nil {
		return v, err
	}
	return d.read(ctx, byID(v.Volume))
}

// MaxKeep is the longest period for which a deleted volume can be kept.
const MaxKeep = 366 * 24 * time.Hour

// parameters parses the parameters of a StorageClass and a VolumeAttributesClass.
func parameters(fixed, mutable map[string]string) (*volumeops.CreateVolume, error) {
	op := &volumeops.CreateVolume{}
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
	op.Compression = take("compression")
	if err := volumeops.CheckCompression(op.Compression); err != nil {
		return nil, toGRPCError(err)
	}
	if text := take("keep"); text != "" {
		if keep, err := units.ParseSpan(text); err != nil || keep < 0 || keep > MaxKeep {
			return nil, gstatus.Errorf(codes.InvalidArgument, "invalid value %q for keep: use a period of at most a year, such as 12h or 7d, or 0", text)
		}
	}
	changes, err := parseMutable(mutable, rest)
	if err != nil {
		return nil, err
	}
	op.Replicas, op.QoSChange = changes.replicas, changes.qos()
	if err := op.QoSChange.Check(&pb.Volume{}); err != nil {
		return nil, toGRPCError(err)
	}
	for key := range rest {
		if !strings.HasPrefix(key, kubernetesPrefix) {
			return nil, gstatus.Errorf(codes.InvalidArgument, "unknown parameter %s: valid parameters are domain, tenant, encrypt, thick, compression, keep, %s", key, strings.Join(mutableNames, ", "))
		}
	}
	return op, nil
}
