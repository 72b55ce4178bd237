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

var snapshotOps = []op{
	look("/snapshots", "snapshots", "The snapshots of all volumes, or of one", seeVolumes,
		func(in ofVolume) []string {
			return append(with([]string{"volume", "snapshot", "ls"}, in.Volume != "", in.Volume), "-o", "json")
		}, snapshots),
	act(http.MethodPost, "/snapshots", "takeSnapshot", "Take a snapshot of a volume, or of several at one moment", []ask{asksDo(&pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{}})},
		func(in newSnapshot) []string {
			cmd := append([]string{"volume", "snapshot", "create"}, in.Volumes...)
			return with(cmd, in.Name != "", "--name", in.Name)
		},
		func(ctx context.Context, s *admin.Session, in newSnapshot) (*admin.Taken, error) {
			return s.TakeSnapshot(ctx, cmp.Or(in.Name, admin.SnapshotNow()), in.Volumes)
		}),
	act(http.MethodDelete, "/volumes/{name}/snapshots/{snapshot}", "removeSnapshot", "Delete a snapshot; its space comes back", []ask{asksDo(&pb.Command_DeleteSnapshot{DeleteSnapshot: &pb.DeleteSnapshot{}})},
		func(in oneSnapshot) []string { return []string{"volume", "snapshot", "rm", in.full()} },
		func(ctx context.Context, s *admin.Session, in oneSnapshot) (none, error) {
			return none{}, s.RemoveSnapshots(ctx, []string{in.full()}, false, false)
		}),
	act(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/rollback", "rollbackVolume", "Make a detached volume show a snapshot again", []ask{asksDo(&pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{}})},
		func(in oneSnapshot) []string { return []string{"volume", "rollback", in.full()} },
		func(ctx context.Context, s *admin.Session, in oneSnapshot) (none, error) {
			return none{}, s.Do(ctx, &pb.Command{Op: &pb.Command_RollbackVolume{RollbackVolume: &pb.RollbackVolume{Volume: in.Name, Snapshot: in.Snapshot}}})
		}),
	act(http.MethodPost, "/volumes/{name}/snapshots/{snapshot}/clone", "cloneVolume", "Make a volume that begins as a snapshot", []ask{asksDo(&pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{}})},
		func(in newClone) []string { return []string{"volume", "clone", in.full(), in.New} },
		func(ctx context.Context, s *admin.Session, in newClone) (*health.Volume, error) {
			res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: in.Name, Snapshot: in.Snapshot, Name: in.New}}})
			if err != nil {
				return nil, err
			}
			v := admin.ViewVolume(res.Volume)
			return &v, nil
		}),
}

func snapshots(ctx context.Context, s *admin.Session, in ofVolume) ([]admin.Snapshot, error) {
	q, out := admin.AllVolumes(), []admin.Snapshot{}
	if in.Volume != "" {
		q.Q = &pb.QueryRequest_Volume{Volume: in.Volume}
	}
	clones, err := s.Clones(ctx)
	if err != nil {
		return nil, err
	}
	err = s.EachVolume(ctx, q, func(v *pb.Volume) error {
		out = append(out, admin.SnapshotsOf(v, clones)...)
		return nil
	})
	return out, err
}
