// This file fills a new volume in a task, which owns the volume until it is done.

package volumeops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"strings"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// fillOwned is FillVolume for a worker. It continues with the volume of an earlier attempt, and does
// not call f if that one is complete. After an error the volume stays: the next attempt needs it, and
// the metadata service removes it if there is none.
func (s VolumeService) fillOwned(ctx context.Context, op *pb.CreateVolume, f func(dev *copier.Target, again bool) error) error {
	name := op.Name
	v, err := s.OwnedVolume(ctx, name)
	again := v != nil
	if err == nil && !again {
		v, err = s.createOwned(ctx, op)
	}
	if err != nil {
		return err
	}
	if op.Name = v.Name; v.Name != name {
		ret, err := s.WriteVolume(ctx, v.Id, v.Name, func(dev *copier.Target) error { return f(dev, again) })
		if ret(); err != nil {
			return FullPool(name, op.Tenant, err)
		}
		err = s.nameFilled(ctx, v.Id, name)
		if status.Of(err) == status.Held { // its host could not detach it, and the end of the attempt does
			err = admin.Postpone(err)
		}
		if err != nil {
			return fmt.Errorf("cannot rename volume %s to %s: %w", v.Name, name, err)
		}
	}
	// The tag goes last, because OwnedVolume finds a volume by it or by its final name.
	return s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: ByID(v.Id), RemoveTags: []string{PartOf}}}})
}

// OwnedVolume returns the volume of an earlier attempt that has, or is to get, this name. It returns
// nil if there is none.
func (s VolumeService) OwnedVolume(ctx context.Context, name string) (*pb.Volume, error) {
	for _, id := range s.TaskRun.Task().OwnedVolumes {
		v, err := s.Meta.Volume(ctx, ByID(id))
		switch {
		case status.Of(err) == status.NotFound:
		case err != nil:
			return nil, err
		case v.Name == name || v.Unfinished && v.Tags[PartOf] == name:
			return v, nil
		}
	}
	return nil, nil
}

// createOwned creates the volume op under a temporary name.
func (s VolumeService) createOwned(ctx context.Context, op *pb.CreateVolume) (_ *pb.Volume, err error) {
	name, tags := op.Name, map[string]string{PartOf: op.Name}
	maps.Copy(tags, op.Tags)
	op.Tags = tags
	for try := 1; try <= PartTries; try++ {
		if err := s.Unnamed(ctx, name); err != nil {
			return nil, err
		}
		op.Name = PartName(name, try)
		var res *pb.Result
		if res, err = s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}}); status.Of(err) != status.Exists {
			return res.GetVolume(), err
		}
		if err := s.checkNotFilling(ctx, op.Name, name); err != nil {
			return nil, err
		}
	}
	return nil, err
}

// checkNotFilling returns an error if the volume part exists and is to get this name.
func (s VolumeService) checkNotFilling(ctx context.Context, part, name string) error {
	other, _ := s.Meta.Volume(ctx, part) // one that the caller may not see is unrelated
	switch {
	case other.GetTags()[PartOf] != name:
		return nil
	case other.Owner != "":
		return ErrOwned(name, other)
	}
	return status.Errorf(status.Exists, "volume %s is being filled by a command, or that was interrupted; %s", part, DiscardHint(part))
}

// CheckCanFill refuses a volume that a new task could not create. Only the task finds out about space
// and quotas.
func (s VolumeService) CheckCanFill(ctx context.Context, name string, replicas uint32) error {
	if err := cmp.Or(state.CheckReplicas(replicas), s.Unnamed(ctx, name), s.checkNotFilling(ctx, PartName(name, 1), name)); err != nil || replicas <= 1 {
		return err
	}
	hosts, err := s.Meta.Hosts(ctx)
	if err == nil && len(hosts) < int(replicas) {
		return status.Errorf(status.NoSpace, "%d replicas need %[1]d hosts, but the cluster has only %d: add hosts or use fewer replicas", replicas, len(hosts))
	}
	return err
}

// ErrOwned returns the error for a name that a task is about to give to its volume v.
func ErrOwned(name string, v *pb.Volume) error {
	id := strings.TrimPrefix(v.Owner, "task:")
	return status.Errorf(status.Exists, "task %s is creating volume %s: choose another name, or stop it with `cairn task cancel %[1]s`", id, name)
}
