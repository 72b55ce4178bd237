// This file finds deleted volumes, and keeps a permanent removal with --if-exists from succeeding while their
// data is still there.

package volumeops

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// hadName reports whether name, which may be id:N, refers to a deleted volume.
func hadName(v *pb.Volume, name string) bool {
	return v.Name == name || strings.HasPrefix(name+".", ByID(v.Id)+".")
}

// checkVolumesGone accepts the last deleted volume of each name if the caller's --now would have kept it too.
func checkVolumesGone(ctx context.Context, s *admin.Session, names []string, permanent bool) error {
	if !permanent {
		return nil
	}
	last, hasClones := map[string]*pb.Volume{}, map[uint64]bool{}
	err := Volumes(s).Each(ctx, DeletedVolumes(), func(v *pb.Volume) error {
		hasClones[v.GetOrigin().GetVolumeId()] = true
		for _, name := range names {
			if hadName(v, name) && v.DeletedUnixNs > last[name].GetDeletedUnixNs() {
				last[name] = v
			}
		}
		return nil
	})
	for _, name := range names {
		switch v := last[name]; {
		case err != nil || v == nil || v.PurgeUnixNs <= max(v.DeletedUnixNs, time.Now().UnixNano()):
		case v.Prolonged && (hasClones[v.Id] || Volumes(s).BoundByMinimum(ctx)):
			s.Say("volume %s can be undeleted until %s%s", name, units.Time(v.PurgeUnixNs), KeptLonger)
		default:
			return status.Errorf(status.Conflict, "volume %s is already deleted, but can be undeleted until %s: an administrator can delete it permanently with `cairn volume purge %s`",
				name, units.Time(v.PurgeUnixNs), ByID(v.Id))
		}
	}
	return err
}

func init() {
	admin.ObjectKinds["deleted volume"] = admin.ObjectKind{Read: readDeletedVolume, CheckGone: checkPurged}
}

func readDeletedVolume(ctx context.Context, s *admin.Session, name string) (any, error) {
	var found []uint64
	err := Volumes(s).Each(ctx, DeletedVolumes(), func(v *pb.Volume) error {
		if hadName(v, name) {
			found = append(found, v.Id)
		}
		return nil
	})
	if len(found) == 0 {
		err = cmp.Or(err, admin.ErrAbsent)
	}
	return found, err
}

// checkPurged refuses to take a volume that has not even been deleted for a purged one.
func checkPurged(ctx context.Context, s *admin.Session, names []string, _ bool) error {
	live, err := s.Existing(ctx, "volume", names)
	if len(live) == 0 {
		return err
	}
	return status.Errorf(status.Conflict, "volume %s is not deleted, so it was not purged: to delete it permanently, run `cairn volume rm %[1]s --now`", live[0])
}
