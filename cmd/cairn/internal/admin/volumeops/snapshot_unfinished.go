// This file clears away a snapshot whose command died before it could name it.

package volumeops

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// unfinishedWait is how long a snapshot may take before its command is presumed dead. If it is alive
// after all, it retries.
const unfinishedWait = 5 * time.Second

func snapshotUnfinished(v *pb.Volume) bool {
	return slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top })
}

// ClearUnfinished waits for a snapshot of v that is being taken, and otherwise abandons it. Until the
// next attach or snapshot, it would block every shrink and flatten. The writer may still be on the older
// layer, so the way to end it safely is to cut another snapshot and abandon that.
func (s SnapshotService) ClearUnfinished(ctx context.Context, v *pb.Volume) (err error) {
	for end := time.Now().Add(unfinishedWait); snapshotUnfinished(v) && time.Now().Before(end); {
		if err := linux.Sleep(ctx, RetryDelay); err != nil {
			return err
		}
		if v, err = s.Meta.Volume(ctx, ByID(v.Id)); err != nil {
			return err
		}
	}
	if !snapshotUnfinished(v) || IsDetached(v) {
		return nil
	}
	unwanted := errors.New("the snapshot is not wanted")
	_, err = s.Take(ctx, GroupSnapshot{Volumes: []string{v.Name}, Op: &pb.NameSnapshots{}, Commit: func(*pb.NameSnapshots, []string) error { return unwanted }})
	if !errors.Is(err, unwanted) {
		return err
	}
	if v, err = s.Meta.Volume(ctx, ByID(v.Id)); err == nil && snapshotUnfinished(v) {
		return status.Errorf(status.Conflict, "a snapshot of volume %s is being taken, or could not be abandoned: retry", v.Name)
	}
	return err
}
