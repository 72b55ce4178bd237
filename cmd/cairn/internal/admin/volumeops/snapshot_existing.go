// This file finds an existing snapshot, and compares it with the request to create it.

package volumeops

import (
	"cmp"
	"context"
	"errors"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/etag"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

var ErrUnnamedSnapshot = status.Errorf(status.Invalid, "a snapshot without a name is always new: give it a name, or omit --if-not-exists")

// ensureTaken accepts a snapshot of several volumes only if it is one point in time.
func (s SnapshotService) ensureTaken(ctx context.Context, name string, volumes []string) (*Taken, error) {
	if name == "" {
		return nil, ErrUnnamedSnapshot
	}
	return admin.Ensure(s.Session, "snapshot "+name, func() (*Taken, error) {
		var d admin.Differences
		var first *pb.Layer
		taken := &Taken{}
		for _, volume := range volumes {
			l, err := findSnapshot(ctx, s.Session, volume, name)
			switch first = cmp.Or(first, l); {
			case errors.Is(err, admin.ErrAbsent):
				d = append(d, "it does not include volume "+volume)
			case err != nil:
				return nil, err
			case l.CreatedUnixNs != first.CreatedUnixNs:
				d = append(d, "that of volume "+volume+" was taken at another time")
			default:
				d.Compare("owner", l.Owner, "")
			}
			taken.Snapshots = append(taken.Snapshots, ids.SnapshotName(volume, name))
		}
		if first == nil {
			return nil, admin.ErrAbsent
		}
		return taken, d.Err("snapshot " + name)
	}, func() (*Taken, error) { return s.CreateOwned(ctx, name, volumes, "") })
}

func findSnapshot(ctx context.Context, s *admin.Session, volume, name string) (*pb.Layer, error) {
	v, err := s.Meta.Volume(ctx, volume)
	return admin.FirstThat(v.GetLayers(), err, func(l *pb.Layer) bool { return l.Name == name && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT })
}

func init() { admin.ObjectKinds["snapshot"] = admin.ObjectKind{Read: readSnapshot, Parent: "volume"} }

func readSnapshot(ctx context.Context, s *admin.Session, name string) (any, error) {
	volume, snapshot, err := WantSnapshot(name)
	if err != nil {
		return nil, err
	}
	l, err := findSnapshot(ctx, s, volume, snapshot)
	return etag.Settings(l), err
}

// SnapshotNamed returns the layer of v that is the named snapshot, or nil.
func SnapshotNamed(v *pb.Volume, name string) *pb.Layer {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == name {
			return l
		}
	}
	return nil
}

// SnapshotOf returns the layer of v that is a backup's snapshot, or nil.
func SnapshotOf(v *pb.Volume, x *backup.Index) *pb.Layer {
	for _, l := range v.Layers {
		if v.Id == x.VolumeID && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name == x.Snapshot && l.CreatedUnixNs == x.CutUnixNs {
			return l
		}
	}
	return nil
}
