// This file implements the controller's publish, list, capacity and expand calls.

package csi

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ControllerGetCapabilities implements csi.ControllerServer.
func (d *driver) ControllerGetCapabilities(context.Context, *csi.ControllerGetCapabilitiesRequest) (*csi.ControllerGetCapabilitiesResponse, error) {
	rep := &csi.ControllerGetCapabilitiesResponse{}
	for _, c := range []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME, csi.ControllerServiceCapability_RPC_PUBLISH_UNPUBLISH_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES, csi.ControllerServiceCapability_RPC_LIST_VOLUMES_PUBLISHED_NODES, csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT, csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME, csi.ControllerServiceCapability_RPC_EXPAND_VOLUME, csi.ControllerServiceCapability_RPC_MODIFY_VOLUME,
		csi.ControllerServiceCapability_RPC_PUBLISH_READONLY, csi.ControllerServiceCapability_RPC_SINGLE_NODE_MULTI_WRITER} {
		rep.Capabilities = append(rep.Capabilities, &csi.ControllerServiceCapability{Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: c}}})
	}
	return rep, nil
}

// volume returns the volume with a CSI volume ID.
func (d *driver) volume(ctx context.Context, id string) (*pb.Volume, error) {
	if _, err := strconv.ParseUint(id, 10, 64); err != nil {
		return nil, gstatus.Errorf(codes.NotFound, "there is no volume %q", id)
	}
	v, err := d.s.Meta.Volume(ctx, "id:"+id)
	if status.Of(err) == status.NotFound || v.GetDeletedUnixNs() > 0 { // deleted: its name may belong to another volume by now
		return nil, gstatus.Errorf(codes.NotFound, "there is no volume %s", id)
	}
	return v, err
}

// supported returns the reason why one of the capabilities is unsupported, or "" if all are
// supported.
func supported(caps []*csi.VolumeCapability) (why string, err error) {
	if len(caps) == 0 {
		return "", missing("volume_capabilities")
	}
	for _, c := range caps {
		if c.GetMount() == nil && c.GetBlock() == nil || c.GetAccessMode() == nil {
			return "", missing("access type and mode in a capability")
		}
		switch m := c.AccessMode.Mode; m {
		case csi.VolumeCapability_AccessMode_SINGLE_NODE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY,
			csi.VolumeCapability_AccessMode_SINGLE_NODE_SINGLE_WRITER, csi.VolumeCapability_AccessMode_SINGLE_NODE_MULTI_WRITER:
		default:
			return fmt.Sprintf("access mode %s is not supported: a volume can be used on only one node at a time", m), nil
		}
		if fs := c.GetMount().GetFsType(); fs != "" && fs != "ext4" && fs != "xfs" {
			return fmt.Sprintf("file system %s is not supported: use ext4 or xfs", fs), nil
		}
	}
	return "", nil
}

// ValidateVolumeCapabilities implements csi.ControllerServer.
func (d *driver) ValidateVolumeCapabilities(ctx context.Context, r *csi.ValidateVolumeCapabilitiesRequest) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	why, err := supported(r.VolumeCapabilities)
	if err != nil {
		return nil, err
	}
	if _, err := d.volume(ctx, r.VolumeId); err != nil {
		return nil, err
	}
	if why != "" {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: why}, nil
	}
	return &csi.ValidateVolumeCapabilitiesResponse{Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{
		VolumeContext: r.VolumeContext, VolumeCapabilities: r.VolumeCapabilities, Parameters: r.Parameters, MutableParameters: r.MutableParameters}}, nil
}

// modeOf encodes how a volume is published as a comparable string.
func modeOf(c *csi.VolumeCapability, readOnly bool) string {
	kind := "block"
	if c.GetMount() != nil {
		kind = "mount"
	}
	return fmt.Sprintf("%s %s %v", kind, c.GetAccessMode().GetMode(), readOnly)
}

// ControllerPublishVolume implements csi.ControllerServer. It only reserves the volume for one
// node; the node attaches it.
func (d *driver) ControllerPublishVolume(ctx context.Context, r *csi.ControllerPublishVolumeRequest) (*csi.ControllerPublishVolumeResponse, error) {
	switch {
	case r.VolumeId == "":
		return nil, missing("volume_id")
	case r.NodeId == "":
		return nil, missing("node_id")
	case r.VolumeCapability == nil:
		return nil, missing("volume_capability")
	}
	if why, err := supported([]*csi.VolumeCapability{r.VolumeCapability}); err != nil || why != "" {
		return nil, cmp.Or(err, gstatus.Error(codes.InvalidArgument, why))
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	v, err := d.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	id, err := d.cluster(ctx)
	if err != nil {
		return nil, err
	}
	if !strings.HasSuffix(r.NodeId, nodeIDSuffix(id)) {
		return nil, gstatus.Errorf(codes.NotFound, "there is no node %s in cluster %s", r.NodeId, id)
	}
	mode := modeOf(r.VolumeCapability, r.Readonly)
	switch at := v.Tags[nodeTag]; {
	case at == r.NodeId && v.Tags[modeTag] == mode:
		return &csi.ControllerPublishVolumeResponse{}, nil
	case at == r.NodeId:
		return nil, gstatus.Errorf(codes.AlreadyExists, "volume %s is already published to %s with a different mode (%s)", r.VolumeId, at, v.Tags[modeTag])
	case at != "":
		return nil, gstatus.Errorf(codes.FailedPrecondition, "volume %s is published to node %s", r.VolumeId, at)
	}
	return &csi.ControllerPublishVolumeResponse{}, d.tag(ctx, v, map[string]string{nodeTag: r.NodeId, modeTag: mode})
}

// tag sets tags on a volume. If tags is nil, it removes the tags that record the publication.
func (d *driver) tag(ctx context.Context, v *pb.Volume, tags map[string]string) error {
	op := admin.UpdateVolume{Name: v.Name, SetTags: tags}
	if tags == nil {
		op.RemoveTags = []string{nodeTag, modeTag}
	}
	return d.s.Volumes().Update(ctx, op)
}

// ControllerUnpublishVolume implements csi.ControllerServer. If the node is lost and still has the
// volume attached, it is fenced and cannot write to the volume afterwards.
func (d *driver) ControllerUnpublishVolume(ctx context.Context, r *csi.ControllerUnpublishVolumeRequest) (*csi.ControllerUnpublishVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	leave, err := d.tryLock(r.VolumeId)
	if err != nil {
		return nil, err
	}
	defer leave()
	v, err := d.volume(ctx, r.VolumeId)
	if gstatus.Code(err) == codes.NotFound || err == nil && (v.Tags[nodeTag] == "" || r.NodeId != "" && v.Tags[nodeTag] != r.NodeId) {
		return &csi.ControllerUnpublishVolumeResponse{}, nil
	}
	if err != nil {
		return nil, err
	}
	if v.HolderHost != "" && v.Client != "" {
		if err := d.s.Volumes().Detach(ctx, v.Name, true); err != nil && status.Of(err) != status.NotFound {
			return nil, err
		}
	}
	return &csi.ControllerUnpublishVolumeResponse{}, d.tag(ctx, v, nil)
}

// ownVolumes lists the volumes that this driver created, in order of ID.
func (d *driver) ownVolumes(ctx context.Context) (out []*pb.Volume, err error) {
	err = d.s.Volumes().Each(ctx, admin.AllVolumes(), func(v *pb.Volume) error {
		if v.Tags[nameTag] != "" {
			out = append(out, v)
		}
		return nil
	})
	return out, err
}

// page returns one page of a list. The token from is an index into the list.
func page[T any](all []T, from string, most int32) (part []T, next string, err error) {
	at := 0
	if from != "" {
		if at, err = strconv.Atoi(from); err != nil || at < 0 {
			return nil, "", gstatus.Errorf(codes.Aborted, "invalid starting token %q: restart the listing", from)
		}
	}
	if most < 0 {
		return nil, "", gstatus.Errorf(codes.InvalidArgument, "invalid max_entries %d: it must not be negative", most)
	}
	all = all[min(at, len(all)):]
	if most > 0 && int(most) < len(all) {
		return all[:most], strconv.Itoa(at + int(most)), nil
	}
	return all, "", nil
}

// ListVolumes implements csi.ControllerServer.
func (d *driver) ListVolumes(ctx context.Context, r *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	all, err := d.ownVolumes(ctx)
	if err != nil {
		return nil, err
	}
	rep := &csi.ListVolumesResponse{}
	part, next, err := page(all, r.StartingToken, r.MaxEntries)
	for _, v := range part {
		e := &csi.ListVolumesResponse_Entry{Volume: &csi.Volume{VolumeId: volumeID(v), CapacityBytes: int64(v.SizeBytes)}, Status: &csi.ListVolumesResponse_VolumeStatus{}}
		if at := v.Tags[nodeTag]; at != "" {
			e.Status.PublishedNodeIds = []string{at}
		}
		rep.Entries = append(rep.Entries, e)
	}
	rep.NextToken = next
	return rep, err
}

// GetCapacity implements csi.ControllerServer. It returns the size of the largest volume that could
// be filled completely, with the class's replica count or the default of three.
func (d *driver) GetCapacity(ctx context.Context, r *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	op, err := parameters(r.Parameters, nil)
	if err != nil {
		return nil, err
	}
	id, err := d.cluster(ctx)
	if err != nil {
		return nil, err
	}
	if at := r.AccessibleTopology.GetSegments()[topologyKey]; at != "" && at != id {
		return &csi.GetCapacityResponse{}, nil
	}
	hosts, err := d.s.Hosts().List(ctx)
	if err != nil {
		return nil, err
	}
	space := health.SpaceAt(hosts, int(cmp.Or(op.Replicas, 3)), op.Domain)
	return &csi.GetCapacityResponse{AvailableCapacity: int64(space.Writable), MinimumVolumeSize: wrapperspb.Int64(stepBytes)}, nil
}

// ControllerExpandVolume implements csi.ControllerServer.
func (d *driver) ControllerExpandVolume(ctx context.Context, r *csi.ControllerExpandVolumeRequest) (*csi.ControllerExpandVolumeResponse, error) {
	if r.VolumeId == "" {
		return nil, missing("volume_id")
	}
	if r.CapacityRange == nil {
		return nil, missing("capacity_range")
	}
	v, err := d.volume(ctx, r.VolumeId)
	if err != nil {
		return nil, err
	}
	n, err := sizeOf(r.CapacityRange, v.SizeBytes)
	if err != nil {
		return nil, err
	}
	if n > v.SizeBytes {
		if err := d.s.Volumes().Grow(ctx, v.Name, n); err != nil {
			return nil, err
		}
	}
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: int64(n), NodeExpansionRequired: r.VolumeCapability.GetBlock() == nil}, nil
}
