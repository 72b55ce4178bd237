// This file defines the snapshot operations.

package api

import (
	"cmp"
	"context"
	"net/http"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

func (in oneSnapshot) full() string { return ids.SnapshotName(in.Name, in.Snapshot) }

type oneHold struct {
	oneSnapshot
	Hold string `json:"hold,omitempty" doc:"name of the hold; keep by default"`
}

func (in oneHold) command(verb string) []string {
	return appendIf([]string{"snapshot", verb, in.full()}, in.Hold != "", "--name", in.Hold)
}

var changeHolds = []rpc{commandRPC(&pb.Command_UpdateSnapshot{UpdateSnapshot: &pb.UpdateSnapshot{}})}

var snapshotOps = []op{
	get("/snapshots", "snapshots", "List the snapshots of all volumes or of one", seeVolumes,
		func(in ofVolume) []string {
			return append(appendIf([]string{"volume", "snapshot", "ls"}, in.Volume != "", in.Volume), "-o", "json")
		}, snapshots),
	mutate(http.MethodPost, "/snapshots", "takeSnapshot", "Create a snapshot of a volume, or a consistent snapshot of several", []rpc{commandRPC(&pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{}})},
		func(in newSnapshot) []string {
			cmd := append([]string{"volume", "snapshot", "create"}, in.Volumes...)
			return appendIf(cmd, in.Name != "", "--name", in.Name)
		},
		func(ctx context.Context, s *admin.Session, in newSnapshot) (*admin.Taken, error) {
			return s.Snapshots().Create(ctx, in.Name, in.Volumes)
		}),
	mutate(http.MethodDelete, "/volumes/{name}/snapshots/{snapshot}", "removeSnapshot", "Delete a snapshot and reclaim its space", []rpc{commandRPC(&pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{}})},
		func(in oneSnapshot) []string { return []string{"volume", "snapshot", "rm", in.full()} },
		func(ctx context.Context, s *admin.Session, in oneSnapshot) (none, error) {
			return none{}, s.Snapshots().Remove(ctx, []string{in.full()}, false, false)
		}),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/hold", "holdSnapshot", "Protect a snapshot from deletion", changeHolds,
		func(in oneHold) []string { return in.command("hold") },
		func(ctx context.Context, s *admin.Session, in oneHold) (none, error) {
			return none{}, s.Snapshots().Hold(ctx, in.Name, in.Snapshot, cmp.Or(in.Hold, admin.DefaultHold))
		}),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/release", "releaseSnapshot", "Release a hold on a snapshot", changeHolds,
		func(in oneHold) []string { return in.command("release") },
		func(ctx context.Context, s *admin.Session, in oneHold) (none, error) {
			return none{}, s.Snapshots().Release(ctx, in.Name, in.Snapshot, cmp.Or(in.Hold, admin.DefaultHold))
		}),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/rollback", "rollbackVolume", "Roll a detached volume back to a snapshot", []rpc{commandRPC(&pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{}})},
		func(in oneSnapshot) []string { return []string{"volume", "rollback", in.full()} },
		func(ctx context.Context, s *admin.Session, in oneSnapshot) (none, error) {
			return none{}, s.Snapshots().Rollback(ctx, in.Name, in.Snapshot)
		}),
	mutate(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/clone", "cloneVolume", "Clone a snapshot to a new volume", []rpc{commandRPC(&pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{}})},
		func(in newClone) []string { return []string{"volume", "clone", in.full(), in.New} },
		func(ctx context.Context, s *admin.Session, in newClone) (*health.Volume, error) {
			clone, err := s.Snapshots().Clone(ctx, admin.CloneSnapshot{Volume: in.Name, Snapshot: in.Snapshot, Name: in.New})
			if err != nil {
				return nil, err
			}
			v := admin.ViewVolume(clone)
			return &v, nil
		}),
}

func snapshots(ctx context.Context, s *admin.Session, in ofVolume) ([]admin.Snapshot, error) {
	var volume *string
	if in.Volume != "" {
		volume = &in.Volume
	}
	out := []admin.Snapshot{}
	err := s.Snapshots().Each(ctx, volume, func(w admin.Snapshot) { out = append(out, w) })
	return out, err
}
