// This file defines the snapshot operations.

package api

import (
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

func (in oneSnapshot) full() string { return ids.SnapshotName(in.Name, in.Snapshot) }

type snapshotListing struct {
	ofVolume
	volumeops.ListSnapshots
}

type snapshotRemoval struct {
	oneSnapshot
	volumeops.RemoveSnapshots
}

var changeHolds = []rpc{commandRPC(&pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{}})}

var snapshotOps = []op{
	get("/snapshots", "snapshots", "List the snapshots of all volumes or of one", seeVolumes,
		withFlags[snapshotListing]("volume snapshot ls {Volume} -o json"), snapshots),
	mutate(http.MethodPost, "/snapshots", "takeSnapshot", "Create a snapshot of a volume, or a consistent snapshot of several", []rpc{commandRPC(&pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{}})},
		withFlags[volumeops.CreateSnapshot]("volume snapshot create {Volumes}"), call(volumeops.Snapshots, volumeops.SnapshotService.Create)),
	mutate(http.MethodDelete, "/volumes/{name}/snapshots/{snapshot}", "removeSnapshot", "Delete a snapshot and reclaim its space", []rpc{commandRPC(&pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{}})},
		withFlags[snapshotRemoval]("volume snapshot rm {Name}@{Snapshot}"),
		func(ctx context.Context, s *admin.Session, in snapshotRemoval) (none, error) {
			in.Snapshots = []string{in.full()}
			return none{}, volumeops.Snapshots(s).Remove(ctx, in.RemoveSnapshots)
		}),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/hold", "holdSnapshot", "Protect a snapshot from deletion", changeHolds,
		withFlags[volumeops.SnapshotHold]("snapshot hold {Volume}@{Snapshot}"), do(volumeops.Snapshots, volumeops.SnapshotService.Hold)),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/release", "releaseSnapshot", "Release a hold on a snapshot", changeHolds,
		withFlags[volumeops.SnapshotHold]("snapshot release {Volume}@{Snapshot}"), do(volumeops.Snapshots, volumeops.SnapshotService.Release)),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/rollback", "rollbackVolume", "Roll a detached volume back to a snapshot", []rpc{commandRPC(&pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{}})},
		withFlags[volumeops.RollbackVolume]("volume rollback {Volume}@{Snapshot}"), do(volumeops.Snapshots, volumeops.SnapshotService.Rollback)),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/clone", "cloneVolume", "Clone a snapshot to a new volume", []rpc{commandRPC(&pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{}})},
		withFlags[volumeops.CloneSnapshot]("volume clone {Volume}@{Snapshot} {Name}"),
		func(ctx context.Context, s *admin.Session, in volumeops.CloneSnapshot) (*health.Volume, error) {
			clone, err := volumeops.Snapshots(s).Clone(ctx, in)
			if err != nil {
				return nil, err
			}
			return new(volumeops.ViewVolume(clone)), nil
		}),
}

func snapshots(ctx context.Context, s *admin.Session, in snapshotListing) ([]volumeops.Snapshot, error) {
	var volume *string
	if in.Volume != "" {
		volume = &in.Volume
	}
	out := []volumeops.Snapshot{}
	err := volumeops.Snapshots(s).Each(ctx, volume, in.ListSnapshots, func(w volumeops.Snapshot) { out = append(out, w) })
	return out, err
}
