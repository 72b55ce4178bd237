// This file keeps a permanent removal with --if-exists from succeeding while the data is still there.

package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkGone refuses if an absent object still exists in another form, which the request was meant to destroy.
func (s *Session) checkGone(ctx context.Context, kind string, absent []string, permanent bool) error {
	switch {
	case len(absent) == 0:
	case kind == "deleted volume":
		live, err := s.existing(ctx, "volume", absent)
		if len(live) == 0 {
			return err
		}
		return status.Errorf(status.Conflict, "volume %s is not deleted, so it was not purged: to delete it permanently, run `cairn volume rm %[1]s --now`", live[0])
	case kind == "volume" && permanent:
		return s.checkVolumesGone(ctx, absent)
	case kind == "VM" && permanent:
		return s.checkVMsGone(ctx, absent)
	}
	return nil
}

// hadName reports whether name, which may be id:N, refers to a deleted volume.
func hadName(v *pb.Volume, name string) bool {
	return v.Name == name || strings.HasPrefix(name+".", byID(v.Id)+".")
}

// boundByMinimum reports whether the minimum undelete period is known to apply to the caller.
func (s *Session) boundByMinimum(ctx context.Context) bool {
	_, err := s.Users().Pending(ctx) // only administrators may
	return status.Of(err) == status.Permission
}

// checkVolumesGone accepts the last deleted volume of each name if the caller's --now would have kept it too.
func (s *Session) checkVolumesGone(ctx context.Context, names []string) error {
	last, hasClones := map[string]*pb.Volume{}, map[uint64]bool{}
	err := s.Volumes().Each(ctx, DeletedVolumes(), func(v *pb.Volume) error {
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
		case v.Prolonged && (hasClones[v.Id] || s.boundByMinimum(ctx)):
			s.Say("volume %s can be undeleted until %s%s", name, units.Time(v.PurgeUnixNs), keptLonger)
		default:
			return status.Errorf(status.Conflict, "volume %s is already deleted, but can be undeleted until %s: an administrator can delete it permanently with `cairn volume purge %s`",
				name, units.Time(v.PurgeUnixNs), byID(v.Id))
		}
	}
	return err
}

// checkVMsGone is checkVolumesGone for VMs.
func (s *Session) checkVMsGone(ctx context.Context, names []string) error {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_DeletedVms{DeletedVms: true}})
	if status.Of(needsUpgrade(err)) == status.Unsupported { // such a cluster keeps none
		return nil
	}
	deleted := rep.GetDeletedVms()
	slices.SortFunc(deleted, func(a, b *pb.DeletedVM) int { return cmp.Compare(b.DeletedUnixNs, a.DeletedUnixNs) })
	for _, name := range names {
		i := slices.IndexFunc(deleted, func(d *pb.DeletedVM) bool { return d.Vm.Name == name || byID(d.Vm.Id) == name })
		if i < 0 {
			continue
		}
		kept, err := s.Volumes().Retention(ctx)
		if err != nil {
			return err
		}
		d := deleted[i]
		left := time.Until(time.Unix(0, d.PurgeUnixNs)) - time.Minute // clocks differ
		if kept.MinimumSeconds == 0 || left.Seconds() > float64(kept.MinimumSeconds) || !s.boundByMinimum(ctx) {
			return status.Errorf(status.Conflict, "VM %s is already deleted, but can be undeleted until %s: to delete it permanently, run `cairn vm undelete %s`, then `cairn vm rm %[1]s --now`",
				d.Vm.Name, units.Time(d.PurgeUnixNs), byID(d.Vm.Id))
		}
		s.Say("VM %s can be undeleted until %s%s", name, units.Time(d.PurgeUnixNs), keptLonger)
	}
	return err
}
