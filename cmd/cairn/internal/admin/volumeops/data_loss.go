// This file finds what relied on the data that a volume may have lost.

package volumeops

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// dependents returns the snapshots and clones that a loss in a volume would affect, including those
// of its clones.
func (s VolumeService) dependents(ctx context.Context, name string) (snapshots, clones []string, err error) {
	byParent := map[uint64][]*pb.Volume{}
	v, err := s.Meta.Volume(ctx, name)
	if err == nil {
		err = s.Each(ctx, AllVolumes(), func(c *pb.Volume) error {
			if o := c.Origin; o != nil {
				byParent[o.VolumeId] = append(byParent[o.VolumeId], c)
			}
			return nil
		})
	}
	if err != nil {
		return nil, nil, err
	}
	snapshots, clones = DependentsOf(v, byParent)
	return snapshots, clones, nil
}

// DependentsOf is dependents, given all clones by the id of their parent.
func DependentsOf(v *pb.Volume, byParent map[uint64][]*pb.Volume) (snapshots, clones []string) {
	snapshots, clones = []string{}, []string{}
	for family := []*pb.Volume{v}; len(family) > 0; family = family[1:] {
		for _, snapshot := range SnapshotsOf(family[0], nil) {
			snapshots = append(snapshots, ids.SnapshotName(snapshot.Volume, snapshot.Name))
		}
		for _, c := range byParent[family[0].Id] {
			family, clones = append(family, c), append(clones, c.Name)
		}
	}
	return snapshots, clones
}

// lossTime returns when a loss that affects the snapshot l of v was accepted, or "".
func lossTime(v *pb.Volume, l *pb.Layer) string {
	if !state.LossAffects(v, l) {
		return ""
	}
	return units.Time(max(v.DataLoss.GetUnixNs(), v.Recovered.GetUnixNs()))
}

// LossTrustedTag has the time of a loss that a user has trusted, if that was no recovery of the volume itself.
const LossTrustedTag = "cairn.loss-trusted"

// UntrustedLoss returns the time of a volume's last accepted loss, or 0 if a user has trusted the volume since.
func UntrustedLoss(v *pb.Volume) int64 {
	at := max(v.DataLoss.GetUnixNs(), v.Recovered.GetUnixNs())
	if v.Recovered == nil && (v.DataLoss.GetRecoveredUnixNs() >= at || v.Tags[LossTrustedTag] == fmt.Sprint(at)) {
		return 0
	}
	return at
}

// IntactSnapshotOf is SnapshotOf if the snapshot is known to hold what the backup has read from it.
func IntactSnapshotOf(v *pb.Volume, x *backup.Index) *pb.Layer {
	if l := SnapshotOf(v, x); l != nil && !state.LossAffects(v, l) && x.Restores == state.Restores(v) {
		return l
	}
	return nil
}

// ErrSnapshotChanged has the kind of errSnapshotGone: the data of that moment no longer exists.
func ErrSnapshotChanged(v *pb.Volume, snapshot string) error {
	return status.Errorf(status.NotFound, "snapshot %s of volume %s may have lost data before its backup was complete: run the backup again", snapshot, v.Name)
}

// WatchedSnapshot is the source of the backup x. A loss that is accepted while it is being read
// fails the backup.
type WatchedSnapshot struct {
	Reader
	Session *admin.Session
	Index   *backup.Index
}

var _ backup.Mapped = WatchedSnapshot{}

// NextData implements backup.Mapped.
func (w WatchedSnapshot) NextData(end int64) func(int64) int64 { return NextData(w.Extents, end) }

// Unchanged is called by backup.Repo.Create.
func (w WatchedSnapshot) Unchanged(ctx context.Context) error {
	v, err := w.Session.Meta.Volume(ctx, ByID(w.Index.VolumeID))
	if err == nil && SnapshotOf(v, w.Index) != IntactSnapshotOf(v, w.Index) {
		return ErrSnapshotChanged(v, w.Index.Snapshot)
	}
	return err
}
