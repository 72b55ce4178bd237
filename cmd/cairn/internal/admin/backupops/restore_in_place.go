// This file starts and runs the task that restores backups into existing volumes. The metadata
// service makes it atomic: see meta/state/task_in_place.go.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const inPlaceKind = "restore-in-place"

// RestoreInPlace describes a restore into an existing VM. It is also the stored arguments of that task, and of one for a volume.
type RestoreInPlace struct {
	Backup  string   `json:"backup" doc:"VM@ID, or VM for its latest backup"`
	Into    string   `json:"into" doc:"stopped VM to overwrite"`
	Without []string `json:"without,omitempty" flag:"without,list" doc:"volumes to leave as they are"`
	admin.Seen
	OverwriteOption
	volumeops.DecryptOption
	CopyLimit
}

// RestoredInPlace is the result of a restore in place.
type RestoredInPlace struct {
	_ struct{} `doc:"the result of a restore in place"`

	Backup   string `json:"backup" doc:"the backup that was restored"`
	Snapshot string `json:"snapshot" doc:"the snapshot with the previous contents"` // VOLUME@NAME or VM@NAME, with the previous contents
	Undo     string `json:"undo" doc:"the command that returns to it"`
}

// inPlaceArguments are the arguments of the task. Its scope names the volumes and the VM.
type inPlaceArguments struct {
	RestoreInPlace
	AsOf time.Time `json:"asOf,omitzero"`
}

// inPlaceCursor is its cursor.
type inPlaceCursor struct {
	Copied int `json:"copied"` // parts that are complete
	RestorePoint

	Source string `json:"source,omitempty"` // as in the plan
	Mixed  bool   `json:"mixed,omitempty"`  // its new volumes may hold data of an earlier source
}

// inPlacePlan is the work of a restore in place. Every attempt makes the same plan from the same source.
type inPlacePlan struct {
	parts []inPlacePart
	vm    *pb.VM // the definition to store; nil for a volume

	source  string   // the id of a standby's backup, which may change between attempts
	omitted []string // as in pb.Standby
}

// undo returns the command that reverts the plan. It spares the disks that the VM keeps unchanged, to
// which the guest may have written by then.
func (p inPlacePlan) undo(snapshot string) string {
	if p.vm == nil {
		return "cairn volume rollback " + snapshot
	}
	kept := slices.DeleteFunc(state.VolumesOf(p.vm), func(name string) bool {
		return slices.ContainsFunc(p.parts, func(part inPlacePart) bool { return name == cmp.Or(part.into.GetName(), part.create.Name) })
	})
	if len(kept) == 0 {
		return "cairn vm rollback " + snapshot
	}
	return "cairn vm rollback " + snapshot + " --without " + strings.Join(kept, ",")
}

// inPlacePart is the backup of one volume, and its target.
type inPlacePart struct {
	backup string
	into   *pb.Volume    // nil for a disk that the VM no longer has
	create RestoreBackup // describes that disk
	begun  *pb.Volume    // of a standby: that disk, if an earlier attempt has created it
	empty  *emptyDisk    // instead of a backup
}

// target returns the existing volume that the part is written to, or nil.
func (p inPlacePart) target() *pb.Volume { return cmp.Or(p.into, p.begun) }

// RestoreInto replaces the contents of a detached volume with those of a backup.
func (r RepoRef) RestoreInto(ctx context.Context, req RestoreIntoVolume) (done RestoredInPlace, err error) {
	if err := cmp.Or(req.checkRate(), r.checkRegistered(), RestoreBackup{Backup: req.Backup, Name: req.Into}.check()); err != nil {
		return done, err
	}
	v, err := r.Meta.Volume(ctx, req.Into)
	if err == nil {
		err = state.CheckNotImage(v, "restore into")
	}
	if err != nil {
		return done, err
	}
	b, err := r.choose(ctx, req.Backup)
	if err == nil {
		err = r.checkSameVolume(ctx, req.Backup, b, v)
	}
	if err == nil && b.Settings != nil {
		err = cmp.Or(req.checkTenant(b.Name(), b.Settings.Tenant, "volume "+v.Name, v.Tenant), req.CheckInto(b.Name(), b.Settings.Key, v),
			req.checkNotFormer(ctx, r, b.Name(), b.Name(), v.Tenant))
	} else if err == nil && v.WrappedBy == "" {
		err = req.CheckUnrecorded(b.Name(), "run `cairn volume rekey "+v.Name+"` first")
	}
	if err != nil {
		return done, err
	}
	if err := r.CheckSeen(ctx, req.Seen, []string{req.Into}, "volume"); err != nil {
		return done, err
	}
	args := RestoreInPlace{Backup: b.Name(), Into: req.Into, CopyLimit: req.CopyLimit}
	if done, err = r.startInPlace(ctx, args, "volume", &pb.TaskScope{WriteVolumes: []uint64{v.Id}}, nil); r.chooseAgain(ctx, req.Backup, b.Name(), err) {
		return r.RestoreInto(ctx, req)
	}
	return done, err
}

func (r RepoRef) checkRegistered() error {
	if r.Repo == nil {
		return nil
	}
	return status.Errorf(status.Invalid, "--into needs a registered repository, because only a task is rolled back if it is interrupted: "+
		"register this one with `cairn repo add NAME %s --hosts all`, and use its name", ids.ShellWord(r.Repo.String()))
}

// startInPlace starts or joins the task, and follows it. what is "volume" or "VM".
func (r RepoRef) startInPlace(ctx context.Context, req RestoreInPlace, what string, scope *pb.TaskScope, check func() error) (done RestoredInPlace, err error) {
	scope.InPlace, scope.Repository, req.Seen = true, r.Name, admin.Seen{}
	t, err := admin.Tasks(r.Session).Start(ctx, admin.TaskSpec{Kind: inPlaceKind, Arguments: inPlaceArguments{req, r.AsOf}, Scope: scope, Join: true, Check: check,
		Summary: fmt.Sprintf("restore %s from %s into %s %s", req.Backup, r.Name, what, req.Into)})
	if err != nil {
		return done, err
	}
	if err := admin.Tasks(r.Session).Follow(ctx, t, &done); err != nil {
		return done, err
	}
	r.Say("%s %s is restored; to undo that, run `%s`", what, req.Into, done.Undo)
	return done, nil
}

func runRestoreInPlace(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args inPlaceArguments
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	if !run.Task().Overwrites {
		return nil, status.Errorf(status.Unsupported, "task %d was started before the cluster could restore in place: run the restore again", run.ID())
	}
	scope := run.Task().Scope
	repo, err := Repositories(run.Session).OpenAsOf(ctx, scope.Repository, args.AsOf)
	if err != nil {
		return nil, err
	}
	plan := planVolumeInPlace
	if scope.Vm != "" {
		plan = planVMInPlace
	}
	p, err := plan(ctx, run, repo, args.RestoreInPlace)
	if err == nil {
		err = restoreInPlace(ctx, run, repo.Limited(args.Rate), p)
	}
	if err != nil {
		return nil, Repositories(run.Session).outsideCause(err)
	}
	if id, err := Backups(run.Session).taskID(ctx); err == nil {
		_ = repo.Unpin(ctx, id) // otherwise a sweep removes the pins
	}
	snapshot := ids.SnapshotName(args.Into, state.UndoSnapshot(run.ID()))
	return RestoredInPlace{Backup: args.Backup, Snapshot: snapshot, Undo: p.undo(snapshot)}, nil
}

func planVolumeInPlace(ctx context.Context, r *admin.TaskRun, _ *backup.Repo, req RestoreInPlace) (inPlacePlan, error) {
	if err := (RestoreBackup{Backup: req.Backup, Name: req.Into}).check(); err != nil {
		return inPlacePlan{}, err
	}
	v, err := r.Meta.Volume(ctx, volumeops.ByID(r.Task().Scope.WriteVolumes[0]))
	return inPlacePlan{parts: []inPlacePart{{backup: req.Backup, into: v}}}, err
}

// restoreInPlace carries out a plan, or resumes it. It takes effect when the task is done.
func restoreInPlace(ctx context.Context, r *admin.TaskRun, repo *backup.Repo, p inPlacePlan) error {
	var at inPlaceCursor
	if err := r.Cursor(&at); err != nil {
		return err
	}
	if at.Source != p.source {
		at = inPlaceCursor{Source: p.source, Mixed: at.Source != ""}
		if err := r.Commit(ctx, "copy", at); err != nil {
			return err
		}
	}
	s, result := Backups(r.Session), &pb.InPlaceResult{Vm: p.vm, Omitted: strings.Join(p.omitted, ", "), Backups: map[uint64]string{}}
	var indexes []*backup.Index
	for _, part := range p.parts {
		if part.empty != nil {
			indexes = append(indexes, &backup.Index{})
			continue
		}
		x, err := s.findToRestore(ctx, repo, part.backup)
		if err != nil {
			return err
		}
		if indexes = append(indexes, x); part.target() != nil {
			result.Backups[part.target().Id] = x.Name()
		}
	}
	if r.Task().Overwrites && r.Task().Undo == "" {
		if err := snapshotScope(ctx, r, state.UndoSnapshot(r.ID())); err != nil {
			return err
		}
	}
	for i := range s.InParts(len(p.parts), func(i int) int64 { return indexes[i].Bytes() }) {
		if i < at.Copied {
			continue
		}
		err := copyPart(ctx, r, repo, p.parts[i], indexes[i], at)
		if at.Copied, at.RestorePoint = i+1, (RestorePoint{}); err == nil {
			err = r.Commit(ctx, "copy", at)
		}
		if err != nil {
			return err
		}
	}
	r.RecordInPlace(result)
	return nil
}

// copyPart restores one volume, from the cursor on.
func copyPart(ctx context.Context, r *admin.TaskRun, repo *backup.Repo, part inPlacePart, x *backup.Index, at inPlaceCursor) error {
	s := Backups(r.Session)
	save := func(point RestorePoint) error {
		at.RestorePoint = point
		return r.Commit(ctx, "copy", at)
	}
	if part.into != nil {
		return s.overwrite(ctx, repo, x, part.into, at.Offset, save)
	}
	if at.Mixed && part.begun != nil { // this moves the cursor to the end, so that only its name and settings are left to do
		if err := s.overwrite(ctx, repo, x, part.begun, at.Offset, save); err != nil {
			return err
		}
	}
	part.create.From, part.create.Save = at.RestorePoint, save
	return s.restoreDisk(ctx, repo, part.create, manifestDisk{Name: part.create.Name, Empty: part.empty})
}

// snapshotScope takes a snapshot of the task's volume or VM, unless an earlier attempt has.
func snapshotScope(ctx context.Context, r *admin.TaskRun, name string) error {
	scope := r.Task().Scope
	v, err := r.Meta.Volume(ctx, volumeops.ByID(scope.WriteVolumes[0]))
	switch {
	case err != nil, volumeops.SnapshotNamed(v, name).GetOwner() == r.Owner():
	case scope.Vm != "":
		_, err = vmops.VMs(r.Session).Snapshot(ctx, vmops.SnapshotVM{VM: scope.Vm, Name: name, Owner: r.Owner()})
	default:
		_, err = volumeops.Snapshots(r.Session).CreateOwned(ctx, name, []string{v.Name}, r.Owner())
	}
	return err
}
