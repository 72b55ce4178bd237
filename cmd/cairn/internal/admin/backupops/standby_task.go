// This file runs the tasks that update a standby, expire its points, and complete a demotion.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// standbyUpdate is one attempt to make a standby equal to a backup.
type standbyUpdate struct {
	*admin.TaskRun
	standby *pb.Standby
	repo    *backup.Repo
	found   map[string]*backup.Index // they stay usable until a sweep, even if the source expires them
}

func runStandbyUpdate(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args policy.StandbyTask
	res, err := reportRun(ctx, run, &pb.ReportRun{})
	if err = cmp.Or(err, run.Arguments(&args)); err != nil {
		return nil, err
	}
	u := &standbyUpdate{TaskRun: run, standby: res.Standby, found: map[string]*backup.Index{}}
	if u.repo, err = Repositories(run.Session).Open(ctx, run.Task().Scope.Repository); err != nil {
		return nil, err
	}
	attemptOf(run).update = u
	err = u.apply(ctx, args.Point)
	if err != nil && u.standby.Subject == nil && u.retarget(ctx) {
		return nil, admin.Postpone(status.Errorf(status.NotFound, "backup %s has expired: the copy continues with the newest one", u.standby.Applying.Backup))
	}
	if status.Of(err) == status.Corrupt {
		err = fmt.Errorf("%w; run `cairn backup verify` in the source cluster, so that its next backup replaces the damaged data", err)
	}
	return PolicyRunResult{Point: args.Point}, Repositories(run.Session).outsideCause(err)
}

// retarget reports whether the backup is gone, and the next attempt may take the newest one instead.
func (u *standbyUpdate) retarget(ctx context.Context) bool {
	b := u.standby.Applying
	_, err := u.repo.Find(ctx, ids.SnapshotName(map[bool]string{false: b.Name, true: manifestName(b.Name)}[b.Vm], b.Backup))
	if status.Of(err) != status.NotFound || backup.Outside(err) != "" {
		return false
	}
	_, err = reportRun(ctx, u.TaskRun, &pb.ReportRun{GoneBackups: []uint64{0}})
	return err == nil
}

func (u *standbyUpdate) apply(ctx context.Context, point string) error {
	plan := u.planVolume
	if u.standby.Vm {
		plan = u.planVM
	}
	p, err := plan(ctx, ids.SnapshotName(u.standby.Applying.Name, u.standby.Applying.Backup))
	for i, part := range p.parts {
		if err == nil && part.into == nil {
			p.parts[i].begun, err = volumeops.Volumes(u.TaskRun.Session).OwnedVolume(ctx, part.create.Name)
		}
	}
	if err == nil {
		err = cmp.Or(u.checkEncrypted(ctx, &p), u.checkNewVolumes(ctx, p))
	}
	if err == nil {
		p.source = u.standby.Applying.Backup
		err = restoreInPlace(ctx, u.TaskRun, u.repo, p)
	}
	if err != nil {
		return err
	}
	volumes := []string{u.standby.Name}
	if p.vm != nil {
		volumes = state.VolumesOf(p.vm)
	}
	v, err := u.Meta.Volume(ctx, volumes[0])
	if err == nil && state.PolicySnapshot(v, u.Task().Policy, point) == nil {
		_, err = volumeops.Snapshots(u.TaskRun.Session).CreateOwned(ctx, point, volumes, policy.Owner(u.Task().Policy))
	}
	return err
}

func isPartOf(x *backup.Index, b *pb.SourceBackup) bool {
	return x.ID == b.Backup && x.ClusterUUID == b.Cluster && x.CutUnixNs == b.CutUnixNs
}

// find returns a part of the backup to apply, without the settings that a tenant could not choose.
func (u *standbyUpdate) find(ctx context.Context, name string) (*backup.Index, error) {
	if x := u.found[name]; x != nil {
		return x, nil
	}
	x, err := u.repo.Find(ctx, name)
	switch {
	case status.Of(err) == status.NotFound && backup.Outside(err) == "":
		return nil, status.Errorf(status.Conflict, "backup %s has expired or was deleted: the next run takes the newest one", name)
	case err != nil:
		return nil, err
	case !isPartOf(x, u.standby.Applying) || x.Settings == nil:
		return nil, status.Errorf(status.Corrupt, "backup %s is not from the snapshot that the standby is to equal", name)
	case x.Damage != "":
		return nil, status.Errorf(status.Corrupt, "backup %s is damaged: %s", name, x.Damage)
	}
	maps.DeleteFunc(x.Settings.Tags, func(tag, _ string) bool { return describesIdentity(tag) })
	x.Settings.Thick, x.Settings.QoS.MinIOPS, x.Settings.QoS.MinBandwidth = false, 0, 0
	u.found[name] = x
	return x, nil
}

// known is knownBackup for a volume of the standby.
func (u *standbyUpdate) known(ctx context.Context, v *pb.Volume) *backup.Index {
	l, from := volumeops.SnapshotNamed(v, u.Task().Undo), v.Tags[volumeops.RestoredFrom]
	if l == nil || state.LossAffects(v, l) || !ids.IsSnapshot(from) {
		return nil
	}
	x, err := u.repo.Find(ctx, from)
	if err != nil || x.Damage != "" || !isPartOf(x, u.standby.Applied) {
		u.Say("reading all of volume %s, because backup %s is no longer available", v.Name, from)
		return nil
	}
	x.Snapshot = l.Name
	return x
}

func (u *standbyUpdate) planVolume(ctx context.Context, name string) (inPlacePlan, error) {
	if u.standby.Subject != nil {
		return planVolumeInPlace(ctx, u.TaskRun, u.repo, RestoreInPlace{Backup: name, Into: u.standby.Name})
	}
	return inPlacePlan{parts: []inPlacePart{{backup: name, create: RestoreBackup{Backup: name, Name: u.standby.Name}}}}, nil
}

// checkNewVolumes refuses, before any data is copied, a name that is taken and a tenant that does not exist.
func (u *standbyUpdate) checkNewVolumes(ctx context.Context, p inPlacePlan) error {
	tenants := []string{p.vm.GetNeeds().GetTenant()}
	for _, part := range p.parts {
		if part.into != nil {
			continue
		}
		if v, err := u.Meta.Volume(ctx, part.create.Name); err == nil && v.Owner != u.Owner() {
			return errNameTaken("volume", v.Name)
		}
		if part.empty != nil {
			tenants = append(tenants, part.empty.Settings.Tenant)
			continue
		}
		x, err := u.find(ctx, part.backup)
		if err != nil {
			return err
		}
		tenants = append(tenants, admin.ValueOr(part.create.Tenant, x.Settings.Tenant))
	}
	rep, err := u.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	for _, name := range vmops.NonEmpty(tenants) {
		if err == nil && !slices.ContainsFunc(rep.Tenants, func(t *pb.Tenant) bool { return t.Name == name }) {
			err = status.Errorf(status.NotFound, "%s belongs to tenant %s, which does not exist here: create it with `cairn tenant create %[2]s`", u.standby.Name, ids.ShellWord(name))
		}
	}
	return err
}

// checkEncrypted refuses to store unencrypted what the source has encrypted since the first copy.
func (u *standbyUpdate) checkEncrypted(ctx context.Context, p *inPlacePlan) error {
	for _, part := range p.parts {
		v := part.target()
		if v == nil || v.WrappedBy != "" || part.empty != nil {
			continue
		}
		switch x, err := u.find(ctx, part.backup); {
		case err != nil:
			return err
		case x.Settings.Key == "":
		case part.into == nil:
			return status.Errorf(status.Conflict, "volume %s was encrypted at the source during its first copy: the next run starts again", part.create.Name)
		default:
			return status.Errorf(status.Conflict, "volume %s is now encrypted at the source, but not here: delete the standby with `cairn standby rm %s`, and the policy creates an encrypted one", v.Name, u.standby.Name)
		}
	}
	return nil
}

func errNameTaken(what, name string) error {
	return status.Errorf(status.Exists, "this cluster already has another %s named %s: rename or remove it; if it belongs to an outdated standby, use `cairn standby rm`", what, name)
}

func runStandbyExpire(ctx context.Context, run *admin.TaskRun) (any, error) {
	w := &policyRun{TaskRun: run, ctx: ctx, expired: slices.Clone(run.Task().Scope.WriteVolumes)}
	err := policy.ExpireSnapshots(w)
	w.reclaim()
	return nil, admin.GiveUp(err) // it must not hold up the next update
}

func runDemote(ctx context.Context, run *admin.TaskRun) (any, error) {
	var args policy.StandbyTask
	if err := run.Arguments(&args); err != nil {
		return nil, err
	}
	scope := run.Task().Scope
	result := PolicyRunResult{args.Point, scope.Repository}
	if err := snapshotScope(ctx, run, args.Point); err != nil || args.Successor == "" {
		return result, err
	}
	w := &policyRun{TaskRun: run, ctx: ctx, args: policy.Run{VM: scope.Vm, VolumeID: scope.WriteVolumes[0], Repository: scope.Repository}, successor: args.Successor}
	return result, w.BackUp(&pb.RecoveryPoint{Name: args.Point, Volumes: scope.WriteVolumes})
}
