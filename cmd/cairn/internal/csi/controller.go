// This file implements the controller's capability, capacity and expand calls.

package csi

import (
	"cmp"
	"context"
	"fmt"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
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
	hosts, err := d.s.HostViews(ctx)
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
		if err := volumeops.Volumes(d.s).Grow(ctx, byID(v.Volume), n); err != nil {
			return nil, err
		}
	}
	return &csi.ControllerExpandVolumeResponse{CapacityBytes: int64(n), NodeExpansionRequired: true}, nil
}
