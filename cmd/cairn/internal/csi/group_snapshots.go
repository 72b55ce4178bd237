// This file implements volume group snapshots. The snapshots of a group are taken at the same
// instant and share one name, which the group's handle holds.

package csi

import (
	"context"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/proto/ids"
)

// GroupControllerGetCapabilities implements csi.GroupControllerServer.
func (d *driver) GroupControllerGetCapabilities(context.Context, *csi.GroupControllerGetCapabilitiesRequest) (*csi.GroupControllerGetCapabilitiesResponse, error) {
	return &csi.GroupControllerGetCapabilitiesResponse{Capabilities: []*csi.GroupControllerServiceCapability{{Type: &csi.GroupControllerServiceCapability_Rpc{
		Rpc: &csi.GroupControllerServiceCapability_RPC{Type: csi.GroupControllerServiceCapability_RPC_CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT}}}}}, nil
}

// group returns the snapshots of the group with a CSI ID, at least one. members are snapshot IDs that
// must be of this group, but may have been deleted.
func (d *driver) group(ctx context.Context, id string, members []string) ([]snapshot, error) {
	if id == "" {
		return nil, missing("group_snapshot_id")
	}
	name, cluster, _ := strings.Cut(id, ".")
	own, err := d.clusterID(ctx)
	if err != nil {
		return nil, err
	}
	all, err := d.named(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case strings.HasPrefix(name, groupPrefix) && cluster != "" && cluster != own:
		return nil, otherCluster(id, own)
	case !strings.HasPrefix(name, groupPrefix) || len(all) == 0:
		return nil, gstatus.Errorf(codes.NotFound, "there is no group snapshot %s", id)
	}
	for _, member := range members {
		if _, of := ids.ParseName(member); of != name {
			return nil, gstatus.Errorf(codes.InvalidArgument, "snapshot %s does not belong to group %s", member, id)
		}
	}
	return all, nil
}

func groupOf(members []*csi.Snapshot) *csi.VolumeGroupSnapshot {
	return &csi.VolumeGroupSnapshot{GroupSnapshotId: members[0].GroupSnapshotId, Snapshots: members, CreationTime: members[0].CreationTime, ReadyToUse: true}
}

// CreateVolumeGroupSnapshot implements csi.GroupControllerServer.
func (d *driver) CreateVolumeGroupSnapshot(ctx context.Context, r *csi.CreateVolumeGroupSnapshotRequest) (*csi.CreateVolumeGroupSnapshotResponse, error) {
	if r.Name == "" {
		return nil, missing("name")
	}
	if len(r.SourceVolumeIds) == 0 {
		return nil, missing("source_volume_ids")
	}
	sources := slices.Compact(slices.Sorted(slices.Values(r.SourceVolumeIds)))
	taken, err := d.takeOnce(ctx, groupPrefix+hashed(r.Name), describe(r.Parameters, "volumegroupsnapshot"), sources)
	if err != nil {
		return nil, err
	}
	return &csi.CreateVolumeGroupSnapshotResponse{GroupSnapshot: groupOf(taken)}, nil
}

// DeleteVolumeGroupSnapshot implements csi.GroupControllerServer.
func (d *driver) DeleteVolumeGroupSnapshot(ctx context.Context, r *csi.DeleteVolumeGroupSnapshotRequest) (*csi.DeleteVolumeGroupSnapshotResponse, error) {
	all, err := d.group(ctx, r.GroupSnapshotId, r.SnapshotIds)
	if err != nil {
		return &csi.DeleteVolumeGroupSnapshotResponse{}, unlessGone(err)
	}
	for _, s := range all {
		if err := d.removeSnapshot(ctx, s); err != nil {
			return nil, err
		}
	}
	return &csi.DeleteVolumeGroupSnapshotResponse{}, nil
}

// GetVolumeGroupSnapshot implements csi.GroupControllerServer.
func (d *driver) GetVolumeGroupSnapshot(ctx context.Context, r *csi.GetVolumeGroupSnapshotRequest) (*csi.GetVolumeGroupSnapshotResponse, error) {
	all, err := d.group(ctx, r.GroupSnapshotId, r.SnapshotIds)
	if err != nil {
		return nil, err
	}
	var members []*csi.Snapshot
	for _, s := range all {
		if !strings.Contains(r.GroupSnapshotId, ".") && s.of.Tags[clusterTag] == "" { // a group with a bare handle has bare members
			s.of.cluster = ""
		}
		members = append(members, s.view())
	}
	return &csi.GetVolumeGroupSnapshotResponse{GroupSnapshot: groupOf(members)}, nil
}
