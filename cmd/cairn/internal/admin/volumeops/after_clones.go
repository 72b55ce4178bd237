// This file deletes volumes and snapshots without waiting for their clones.

package volumeops

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// RemoveUnneeded deletes a volume, which can be undeleted for keep and as long as its deleted clones.
// The error is status.Conflict if the volume has a user's snapshot or a clone that is not deleted, or if
// one of v's tags has changed since it was read.
// discard is for a volume that was never handed to a user, to which no minimum period applies.
func (s VolumeService) RemoveUnneeded(ctx context.Context, v *pb.Volume, keep time.Duration, discard bool) error {
	if len(v.Layers) > 0 && IsDetached(v) { // a client may be reading its snapshots
		if err := s.Meta.Unused(ctx, v.Name, ""); err != nil {
			return err
		}
	}
	op := &pb.DeleteVolume{Volume: ByID(v.Id), KeepSeconds: units.Seconds(keep), Discard: discard, AfterClones: true, IfTags: v.Tags}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: op}})
}

// RemoveAfterClones is like MarkDeleted, but a snapshot that has clones only loses its name, and is
// deleted with the last of them.
func (s SnapshotService) RemoveAfterClones(ctx context.Context, volume uint64, snapshot string) error {
	op := &pb.DeleteSnapshot{Volume: ByID(volume), Name: snapshot, AfterClones: true}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteSnapshot{DeleteSnapshot: op}})
}
