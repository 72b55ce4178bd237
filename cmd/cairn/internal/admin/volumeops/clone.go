// This file creates clones and flattens them.

package volumeops

import (
	"cmp"
	"context"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// CloneSnapshot describes a new volume that starts as a copy-on-write clone of a snapshot.
type CloneSnapshot struct {
	request.Creates

	Volume    string  `json:"-" path:"name" doc:"name"`
	Snapshot  string  `json:"-" path:"snapshot" doc:"snapshot name"`
	Name      string  `json:"name" doc:"name of the new volume"`
	Tenant    *string `json:"tenant,omitempty" flag:"tenant" doc:"tenant that owns the clone; empty for none (default: the parent's tenant)"`
	WrappedBy string  `json:"encryptedWith,omitempty" flag:"encrypt,joined" doc:"encrypt the volume; the optional value names the [[key]] that wraps its key"`
}

// Clone creates a clone of a snapshot. No data is copied.
func (s SnapshotService) Clone(ctx context.Context, r CloneSnapshot) (*pb.Volume, error) {
	if s.IfNotExists() {
		return s.ensureClone(ctx, r)
	}
	op := &pb.CloneVolume{Volume: r.Volume, Snapshot: r.Snapshot, Name: r.Name, Tenant: r.Tenant, WrappedBy: r.WrappedBy}
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: op}})
	return res.GetVolume(), err
}

// FlattenVolume names a clone to flatten.
type FlattenVolume struct {
	request.Acts

	Name          string `json:"-" path:"name" doc:"name"`
	DropSnapshots bool   `json:"dropSnapshots,omitempty" flag:"drop-snapshots" doc:"delete the snapshots that backups, policies and rollbacks own; the next backup then reads the whole volume"`
}

// Flatten copies the data that a clone still reads from its parent, and makes the clone
// independent. It refuses a clone that has snapshots; with r.DropSnapshots it first deletes those that
// have an owner.
func (s VolumeService) Flatten(ctx context.Context, r FlattenVolume) error {
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return err
	}
	if v.Origin == nil {
		s.NoteUnchanged()
		s.Say("volume %s is not a clone", r.Name)
		return nil
	}
	if err := Snapshots(s.Session).ClearForFlatten(ctx, v, r.DropSnapshots); err != nil {
		return err
	}
	return admin.Tasks(s.Session).Run(ctx, FlattenTask(v), nil)
}

// FlattenTask describes the task that flattens a clone.
func FlattenTask(v *pb.Volume) admin.TaskSpec {
	return admin.TaskSpec{Kind: state.FlattenKind, Arguments: flattenArgs{v.Id}, Summary: "flatten volume " + v.Name,
		Scope: &pb.TaskScope{WriteVolumes: []uint64{v.Id}}, Join: true}
}

// flattenArgs are the arguments of a flatten task.
type flattenArgs struct {
	Volume uint64 `json:"volume"`
}

func init() { admin.TaskKinds["flatten"] = runFlatten }

// runFlatten needs no cursor: the gateway skips what the clone has already.
func runFlatten(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args flattenArgs
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	v, err := run.Meta.Volume(ctx, ByID(args.Volume))
	if err != nil || v.Origin == nil {
		return nil, err
	}
	return nil, run.FailEarly(Volumes(run.Session).WhileAttached(ctx, v.Name, func(host string) error {
		if run.Step() != stepCopy {
			if err := run.Commit(ctx, stepCopy, nil); err != nil {
				return err
			}
		}
		return whileCopying(ctx, run, "flattening", v, host, func() error {
			return metaclient.TellHost(ctx, run.Meta, host, pb.HostControlClient.FlattenVolume, &pb.VolumeRef{Volume: v.Name})
		})
	}))
}

// FlattenNow runs the flatten on the volume's gateway.
func (s VolumeService) FlattenNow(ctx context.Context, name string) error {
	v, err := s.Meta.Volume(ctx, name)
	if err == nil {
		err = Snapshots(s.Session).ClearUnfinished(ctx, v)
	}
	if err != nil {
		return err
	}
	return s.WhileAttached(ctx, name, func(host string) error {
		return metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.FlattenVolume, &pb.VolumeRef{Volume: name})
	})
}

func (s SnapshotService) ensureClone(ctx context.Context, r CloneSnapshot) (*pb.Volume, error) {
	what := "volume " + r.Name
	return admin.Ensure(s.Session, what, func() (*pb.Volume, error) {
		v, err := Volumes(s.Session).Complete(ctx, r.Name)
		if err != nil {
			return nil, err
		}
		var d admin.Differences
		d.Given("tenant", v.Tenant, r.Tenant)
		d.Given("encryption key", v.WrappedBy, r.WrappedBy)
		err = Volumes(s.Session).CompareOrigin(ctx, &d, v, r.Volume, r.Snapshot)
		return v, cmp.Or(err, d.Err(what))
	}, func() (*pb.Volume, error) {
		v, err := s.Clone(ctx, r)
		if err != nil {
			return nil, err
		}
		return v, Volumes(s.Session).RecordOrigin(ctx, v.Name, r.Volume, r.Snapshot)
	})
}
