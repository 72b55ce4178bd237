// This file does the I/O of a policy's run, whose steps are in package meta/policy.

package backupops

import (
	"context"
	"errors"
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

// policyRun implements policy.Worker for one attempt.
type policyRun struct {
	*admin.TaskRun
	ctx      context.Context
	args     policy.Run
	repo     *backup.Repo // opened after the snapshot, which must not depend on it
	cluster  string
	expired  []uint64 // volumes that may have lost a snapshot
	surveyed []string // the names in the repository among whose backups it has met damage

	successor string // set if it writes a final backup
}

var _ policy.Worker = (*policyRun)(nil)

// PolicyRunResult is the result of a policy's run.
type PolicyRunResult struct {
	Point      string `json:"point"`
	Repository string `json:"repository,omitempty"` // empty if it made no backup
}

func runPolicy(ctx context.Context, run *admin.TaskRun) (any, error) {
	w := &policyRun{TaskRun: run, ctx: ctx}
	if err := run.Arguments(&w.args); err != nil {
		return nil, err
	}
	if !w.args.Metadata { // each attempt starts that backup over
		if err := run.CommitFurthest(ctx); err != nil {
			return nil, err
		}
	}
	err := w.args.Do(w)
	if err == nil && len(w.surveyed) > 0 { // the damaged ones may have expired
		err = Repositories(w.TaskRun.Session).outsideCause(surveyRepository(ctx, run, w.repo, surveyRequest{Names: w.surveyed}))
	}
	w.reclaim()
	return PolicyRunResult{w.args.Point, w.args.Repository}, err
}

// reclaim frees the space of the snapshots that have expired.
func (w *policyRun) reclaim() {
	slices.Sort(w.expired)
	for _, id := range slices.Compact(w.expired) { // a detached volume merges nothing by itself
		if v, verr := w.Meta.Volume(w.ctx, volumeops.ByID(id)); verr == nil && v.DeletedUnixNs == 0 {
			if rerr := volumeops.Snapshots(w.TaskRun.Session).Reclaim(w.ctx, v.Name, false); rerr != nil {
				w.Say("the space of the expired snapshots of volume %s is reclaimed later: %v", v.Name, rerr)
			}
		}
	}
}

// Report implements policy.Worker.
func (w *policyRun) Report(op *pb.ReportRun) (*pb.ProtectionPolicy, *pb.Protection, error) {
	res, err := reportRun(w.ctx, w.TaskRun, op)
	return res.GetPolicy(), res.GetProtection(), err
}

// Snapshot implements policy.Worker.
func (w *policyRun) Snapshot() (volumes []uint64, err error) {
	if w.args.VM != "" {
		return w.snapshotVM()
	}
	return []uint64{w.args.VolumeID}, w.snapshotVolume()
}

func (w *policyRun) snapshotVolume() error {
	v, err := w.Meta.Volume(w.ctx, volumeops.ByID(w.args.VolumeID))
	if err != nil || state.PolicySnapshot(v, w.args.Policy, w.args.Point) != nil {
		return err
	}
	if v.DeletedUnixNs > 0 { // its name may be another volume's by now
		return status.Errorf(status.NotFound, "volume %s was deleted before its snapshot was taken", v.Name)
	}
	_, err = volumeops.Snapshots(w.TaskRun.Session).CreateOwned(w.ctx, w.args.Point, []string{v.Name}, policy.Owner(w.args.Policy))
	return err
}

func (w *policyRun) snapshotVM() (volumes []uint64, err error) {
	snap, err := vmops.VMs(w.TaskRun.Session).SnapshotNamed(w.ctx, w.args.VM, w.args.Point)
	if status.Of(err) == status.NotFound {
		snap, err = vmops.VMs(w.TaskRun.Session).Snapshot(w.ctx, vmops.SnapshotVM{VM: w.args.VM, Name: w.args.Point, Owner: policy.Owner(w.args.Policy)})
	}
	for _, m := range snap.GetVolumes() {
		volumes = append(volumes, m.VolumeId)
	}
	return volumes, err
}

// InUse implements policy.Worker. A snapshot that cannot be checked stays until the next run.
func (w *policyRun) InUse(point *pb.RecoveryPoint) bool {
	for _, id := range point.Volumes {
		v, err := w.Meta.Volume(w.ctx, volumeops.ByID(id))
		if err == nil {
			err = w.Meta.Unused(w.ctx, ids.SnapshotName(v.Name, point.Name), "")
		}
		if err != nil && status.Of(err) != status.NotFound {
			w.Say("keeping snapshot %s for now: %v", point.Name, err)
			return true
		}
	}
	w.expired = append(w.expired, point.Volumes...)
	return false
}

func (w *policyRun) open() (err error) {
	if w.repo != nil {
		return nil
	}
	if w.cluster, err = Backups(w.TaskRun.Session).clusterUUID(w.ctx); err == nil {
		w.repo, err = Repositories(w.TaskRun.Session).Open(w.ctx, w.args.Repository)
	}
	return err
}

// BackUp implements policy.Worker. It checks the encryption again, because a volume may have been
// encrypted since the leader planned the run.
func (w *policyRun) BackUp(point *pb.RecoveryPoint) error {
	if err := w.open(); err != nil {
		return err
	}
	subject := policy.Subject{ID: &pb.PolicySubject{Metadata: w.args.Metadata}}
	for _, id := range point.Volumes {
		v, err := w.Meta.Volume(w.ctx, volumeops.ByID(id))
		if err != nil {
			return err
		}
		subject.Volumes = append(subject.Volumes, v)
	}
	if err := policy.CheckEncryption(subject, w.args.Repository, w.repo.Encrypted()); err != nil {
		return admin.GiveUp(err)
	}
	r := SnapshotBackup{Volume: w.args.VolumeID, Snapshot: point.Name, ID: point.Name, Rewrite: point.Full, Policy: w.args.Policy, Sequence: point.Sequence, Tiers: point.Tiers, successor: w.successor}
	err := w.copy(r, point.Volumes)
	if status.Of(err) == status.Corrupt && !r.Rewrite {
		w.Say("reading and writing everything, because an earlier backup is damaged: %v", err)
		r.Rewrite = true
		err = w.copy(r, point.Volumes)
	}
	if status.Of(err) == status.Conflict { // the base's snapshot was deleted, and the next attempt chooses another
		return admin.Postpone(err)
	}
	return Repositories(w.TaskRun.Session).outsideCause(err)
}

func (w *policyRun) copy(r SnapshotBackup, volumes []uint64) error {
	switch {
	case w.args.Metadata:
		return w.backUpMetadata(r)
	case w.args.VM == "":
		_, err := Backups(w.TaskRun.Session).CopySnapshot(w.ctx, w.repo, r)
		return err
	}
	snap, err := vmops.VMs(w.TaskRun.Session).SnapshotNamed(w.ctx, w.args.VM, r.Snapshot)
	if err == nil {
		_, err = VMBackups(w.TaskRun.Session).BackUpSnapshot(w.ctx, w.repo, snap, volumes, r)
	}
	return err
}

// nameOf returns the name under which the repository lists a point.
func (w *policyRun) nameOf(point *pb.RecoveryPoint) string {
	return storedName(&pb.PolicySubject{Vm: w.args.VM, Metadata: w.args.Metadata}, point, w.cluster)
}

// isOwn reports whether a backup is the one that this cluster and policy have made for a point.
func (w *policyRun) isOwn(x *backup.Index, point *pb.RecoveryPoint) bool {
	return x.ClusterUUID == w.cluster && x.Policy == w.args.Policy && x.Sequence == point.Sequence && x.VolumeID == w.args.VolumeID
}

// Missing implements policy.Worker. A VM's backup is missing if that of one of its disks is. An earlier
// one with a damaged index is not: it must expire, because no space is freed until then.
func (w *policyRun) Missing(points []*pb.RecoveryPoint) (missing []*pb.RecoveryPoint, err error) {
	if err := w.open(); err != nil {
		return nil, err
	}
	c := newCatalog(w.repo, w.Heartbeat)
	for _, point := range points {
		x := c.find(w.ctx, w.nameOf(point))
		lacks := func(name string) bool {
			return c.find(w.ctx, name) == nil && (point.Name == w.args.Point || !c.unreadable(w.ctx, name))
		}
		switch {
		case lacks(w.nameOf(point)) || x != nil && (!w.isOwn(x, point) || slices.ContainsFunc(x.Parts, lacks)):
			missing = append(missing, point)
		case x == nil || c.damage(w.ctx, x) != "": // the survey below reports it
		case point.Bad && !point.Damaged: // it was under way during the drill, or an earlier release has run that
			if err := w.repo.MarkDamaged(w.ctx, x, "a restore drill has found that this backup, or one that it builds on, is wrong"); err != nil {
				w.Say("warning: backup %s is wrong, and that cannot be recorded in the repository: %v", x.Name(), err)
			}
		}
	}
	if len(points) > 0 {
		if err := w.reportRival(c, w.nameOf(points[len(points)-1])); err != nil {
			w.Say("warning: cannot check for a split brain: %v", err)
		}
	}
	if err = c.err; err == nil && (c.metDamage() || len(missing) > 0 || slices.ContainsFunc(points, (*pb.RecoveryPoint).GetBad)) {
		w.surveyed = slices.Collect(maps.Keys(c.listed))
		err = surveyRepository(w.ctx, w.TaskRun, w.repo, surveyRequest{Names: w.surveyed})
	}
	if err != nil {
		return nil, Repositories(w.TaskRun.Session).outsideCause(err)
	}
	for _, point := range missing {
		w.Say("backup %s@%s was removed or is damaged, and no longer counts as a recovery point", point.StoredAs, point.Name)
	}
	return missing, nil
}

// Spares implements policy.Worker. A backup from before an accepted loss may be the only copy of what was lost.
func (w *policyRun) Spares(point *pb.RecoveryPoint) (bool, error) {
	for _, id := range point.Volumes {
		v, err := w.Meta.Volume(w.ctx, volumeops.ByID(id))
		if err != nil && status.Of(err) != status.NotFound {
			return false, err
		}
		if err == nil && policy.Good(point) && point.UnixNs <= volumeops.UntrustedLoss(v) {
			w.Say("keeping backup %s@%s from before a loss of data, until `cairn volume trust %s`", point.StoredAs, point.Name, v.Name)
			return true, nil
		}
	}
	t, err := Backups(w.TaskRun.Session).waitingRestore(w.ctx, w.args.Repository, point.Name)
	if t != nil {
		w.Say("keeping backup %s@%s for now, because task %d is about to restore it", point.StoredAs, point.Name, t.Id)
	}
	return t != nil, err
}

// Expire implements policy.Worker.
func (w *policyRun) Expire(point *pb.RecoveryPoint) (locked bool, err error) {
	name := w.nameOf(point)
	switch x, err := w.repo.Find(w.ctx, name); {
	case err == nil && !w.isOwn(x, point):
		return false, nil
	case err != nil && status.Of(err) != status.NotFound && status.Of(err) != status.Corrupt:
		return false, Repositories(w.TaskRun.Session).outsideCause(err)
	}
	if w.args.VM != "" {
		err = VMBackups(w.TaskRun.Session).Expire(w.ctx, w.repo, point.StoredAs, point.Name)
	} else if err = w.repo.Expire(w.ctx, name); status.Of(err) == status.NotFound {
		err = nil
	}
	if errors.Is(err, backup.ErrLocked) {
		return true, nil
	}
	if err == nil && point.Complete {
		w.Say("backup %s@%s has expired", point.StoredAs, point.Name)
	}
	return false, Repositories(w.TaskRun.Session).outsideCause(err)
}
