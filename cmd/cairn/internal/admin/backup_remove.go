// This file deletes backups and frees their space.

package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckBackupNames refuses anything but VOLUME@ID.
func CheckBackupNames(names []string) error {
	for _, name := range names {
		if v, id := ids.ParseName(name); v == "" || id == "" || checkBackupName(name) != nil {
			return status.Errorf(status.Invalid, "%q is not a valid backup name: write VOLUME@BACKUP", name)
		}
	}
	return nil
}

// RemoveBackups holds the options for deleting backups.
type RemoveBackups struct {
	BreakLock bool
	Force     bool // an administrator may also delete a policy's recovery points, except the newest good one
}

// Remove deletes backups. In a registered repository the next sweep frees their space, and without
// names Remove runs one. In any other, Remove frees the space itself.
func (r RepoRef) Remove(ctx context.Context, names []string, o RemoveBackups) error {
	if err := CheckBackupNames(names); err != nil {
		return err
	}
	if r.Repo != nil {
		return WithLock(ctx, r.Repo, "", r.Who, r.Say, o.BreakLock, func(ctx context.Context) error { return r.removeHere(ctx, names) })
	}
	if len(names) == 0 {
		_, err := r.Sweep(ctx, SweepRepository{})
		return err
	}
	e, err := r.expiryOf(ctx, names, o.Force)
	if err != nil {
		return err
	}
	var removed []*backup.Index
	if err := r.Ask(ctx, "expire", e, &removed); err != nil {
		return err
	}
	r.noteDeleted(ctx, names)
	r.Say("%s deleted; the next sweep frees the space, or run `cairn repo sweep %s`", units.Count(len(names), "backup"), r.Name)
	for _, x := range removed {
		if err := r.Session.Backups().dropBaseOf(ctx, x); err != nil {
			return fmt.Errorf("the backups are deleted, but not snapshot %s: %w", ids.SnapshotName(x.Volume, x.Snapshot), err)
		}
	}
	return nil
}

// noteDeleted updates the cluster after backups were deleted. The parts of a VM's backup have its ID.
func (r RepoRef) noteDeleted(ctx context.Context, names []string) {
	r.updateCluster(ctx, surveyRequest{Deleted: true}, func(point string, _ bool) bool {
		_, id := ids.ParseName(point)
		return slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, "@"+id) })
	})
}

// expiryOf returns the request to delete backups. It protects the good recovery points of what policies
// still select, as far as they have the ID of one of the names.
func (r RepoRef) expiryOf(ctx context.Context, names []string, force bool) (expiry, error) {
	e := expiry{Names: names, Force: force}
	rep, err := r.Policies().query(ctx, "", true)
	named := map[string]bool{}
	for _, name := range names {
		_, id := ids.ParseName(name)
		named[id] = true
	}
	for _, p := range rep.GetProtections() {
		for _, point := range p.Record.GetBackups().GetPoints() {
			if p.Selected && p.Record.Repository == r.Name && point.Complete && !point.Bad && named[point.Name] {
				if p.Record.Subject.GetMetadata() {
					point.StoredAs = ""
				}
				name := point.StoredAs + "@" + point.Name
				if e.Kept = append(e.Kept, name); point != policy.NewestGood(p.Record.Backups) {
					e.Older = append(e.Older, name)
				}
			}
		}
	}
	return e, err
}

// pointOf names the recovery point that a backup belongs to: VM@ID, VOLUME@ID, or @ID for the metadata.
// The points of one run of a policy can have the same ID.
func pointOf(x *backup.Index) string {
	if kind, _ := x.Document(); kind == backup.DocumentMeta {
		return "@" + x.ID
	}
	return cmp.Or(x.VM, x.Volume) + "@" + x.ID
}

func (r RepoRef) removeHere(ctx context.Context, names []string) error {
	left := snapshotsLeftBy(ctx, r.Repo, names)
	freed, err := r.Repo.Remove(ctx, names)
	if err != nil {
		return err
	}
	r.Say("%s removed", units.Count(freed, "object"))
	for _, snapshot := range left {
		r.Say("snapshot %s is no longer the base of a backup; if it still exists, free the space with `cairn snapshot rm %[1]s`", snapshot)
	}
	return nil
}

// dropBaseOf deletes the snapshot of a deleted backup, if it was kept only as a base.
func (s BackupService) dropBaseOf(ctx context.Context, x *backup.Index) error {
	v, err := s.Meta.Volume(ctx, byID(x.VolumeID))
	if status.Of(err) == status.NotFound {
		return nil
	}
	if err != nil {
		return err
	}
	if l := snapshotOf(v, x); l != nil && isBase(l) && v.DeletedUnixNs == 0 {
		return s.deleteBackupSnapshot(ctx, v.Name, l.Name)
	}
	return nil
}

// expiry is the argument of expireBackups.
type expiry struct {
	Names []string `json:"names"`
	Kept  []string `json:"kept"`            // recovery points, named as by pointOf
	Older []string `json:"older,omitempty"` // those of them that a newer good one follows
	Force bool     `json:"force,omitempty"`
}

// check refuses to delete a backup that a policy keeps. limited is as in repoCall.
func (e expiry) check(x *backup.Index, limited bool) error {
	advice := "an administrator can delete it with --force"
	switch {
	case !slices.Contains(e.Kept, pointOf(x)):
		return nil
	case !slices.Contains(e.Older, pointOf(x)):
		advice = "the newest good one stays for as long as the policy selects its volume or VM"
	case e.Force && !limited:
		return nil
	}
	return status.Errorf(status.Held, "nothing was deleted: backup %s is a recovery point of policy %s; %s", x.Name(), x.Policy, advice)
}

// expireBackups removes the indexes of backups, and returns what identifies their snapshots. It
// removes none unless all exist.
func expireBackups(ctx context.Context, c *repoCall) (any, error) {
	var e expiry
	if err := c.Arguments(&e); err != nil {
		return nil, err
	}
	names := slices.Compact(slices.Sorted(slices.Values(e.Names)))
	if err := cmp.Or(CheckBackupNames(names), c.checkMayTouch(names...)); err != nil {
		return nil, err
	}
	var found []*backup.Index
	for _, name := range names {
		volume, id := ids.ParseName(name)
		l, err := c.list(ctx, volume)
		if err != nil {
			return nil, err
		}
		x := withID(slices.Concat(l.Complete, l.Documents, l.Running), id)
		switch {
		case x != nil:
			if err := e.check(x, c.limited); err != nil {
				return nil, err
			}
			found = append(found, &backup.Index{Volume: x.Volume, VolumeID: x.VolumeID, Snapshot: x.Snapshot, CutUnixNs: x.CutUnixNs})
		case !slices.ContainsFunc(l.Damaged, func(d backup.Damaged) bool { return d.ID == id }):
			return nil, fmt.Errorf("nothing was deleted: %w", errNoBackup(c.name, name))
		}
	}
	for i, name := range names {
		if err := c.repo.Expire(ctx, name); err != nil && status.Of(err) != status.NotFound {
			return nil, fmt.Errorf("%d of %s deleted, but not %s: %w", i, units.Count(len(names), "backup"), name, err)
		}
	}
	return found, nil
}

// Swept is the JSON form of the result of a sweep.
type Swept struct {
	Freed  int `json:"freedObjects"`
	Locked int `json:"lockedObjects"` // unreferenced, but still protected by Object Lock
}

// SweepRepository holds the options of a sweep.
type SweepRepository struct {
	BreakLock bool `json:"-"`
	// Abandon first ends what killed sweeps, and the restores of other clusters, have left.
	Abandon bool `json:"abandon,omitempty"`
}

// Sweep deletes the objects that no backup needs: in a task if the repository is registered, and
// otherwise in this process.
func (r RepoRef) Sweep(ctx context.Context, o SweepRepository) (done Swept, err error) {
	if r.Repo == nil {
		t := state.SweepTask(r.Name)
		err = r.Repositories().Run(ctx, r.Name, TaskSpec{Kind: t.Kind, Arguments: o, Summary: t.Summary, Scope: t.Scope}, &done)
		return done, err
	}
	if _, err := r.Tasks().Here(notRegistered); err != nil {
		return done, err
	}
	err = WithLock(ctx, r.Repo, "", r.Who, r.Say, o.BreakLock, func(ctx context.Context) (err error) {
		if o.Abandon {
			if err := abandon(ctx, r.Repo, "", r.Say); err != nil {
				return err
			}
		}
		done.Freed, err = r.Repo.Remove(ctx, nil)
		return err
	})
	if err == nil {
		r.Say("%s removed", units.Count(done.Freed, "object"))
	}
	return done, err
}

// abandon keeps the pins of the given cluster, which knows when its own tasks have ended.
func abandon(ctx context.Context, repo *backup.Repo, cluster string, say func(string, ...any)) error {
	done, err := repo.Abandon(ctx, cluster)
	if err == nil {
		say("%s and %s abandoned", units.Count(done.Sweeps, "unfinished sweep"), units.Count(done.Pins, "restore"))
	}
	return err
}

// A sweep waits this long for incomplete backups to take note of it: first until it drops those that
// are not being worked on, and then until it gives up its place among the host's tasks.
const (
	sweepDropsAfter = 20 * time.Second
	sweepPatience   = time.Minute
)

func runSweep(ctx context.Context, run *TaskRun) (any, error) {
	s, name := run.Backups(), run.Task().Scope.GetRepository()
	var o SweepRepository
	if err := run.Arguments(&o); err != nil {
		return nil, err
	}
	repo, err := run.Repositories().Open(ctx, name)
	if err != nil {
		return nil, err
	}
	if o.Abandon && run.Step() == "" { // a later attempt would also end what has begun since the command
		cluster, err := s.clusterUUID(ctx)
		if err == nil {
			err = abandon(ctx, repo, cluster, s.Say)
		}
		if err == nil {
			err = run.Commit(ctx, "sweep", 0)
		}
		if err != nil {
			return nil, s.outsideCause(err)
		}
	}
	steps, committed := 0, time.Now()
	var mu sync.Mutex // guards them during parallel listings
	alive := func() {
		mu.Lock()
		defer mu.Unlock()
		if steps++; time.Since(committed) >= CommitInterval {
			_ = run.Commit(ctx, "sweep", steps) // only to show progress; the next report finds out if the attempt is over
			committed = time.Now()
		}
	}
	if err := s.renewNewestLocks(ctx, repo, alive); err != nil {
		return nil, s.outsideCause(err)
	}
	var since time.Time // of the current wait
	stepsThen := -1
	swept, err := repo.Sweep(ctx, backup.SweepOptions{Ended: s.taskEnded, Step: alive, Waiting: func(running []*backup.Index) error {
		if steps != stepsThen {
			since, stepsThen = time.Now(), steps
		}
		switch waited := time.Since(since); {
		case waited > sweepPatience:
			return Postpone(status.Errorf(status.Held, "backup %s is incomplete: wait for it, or delete it with `cairn backup rm %s %[1]s`", running[0].Name(), name))
		case waited > sweepDropsAfter:
			return s.dropStalled(ctx, repo, running)
		}
		return nil
	}})
	if err != nil {
		return nil, s.outsideCause(err)
	}
	s.Say("%s removed", units.Count(swept.Freed, "object"))
	if swept.Locked > 0 {
		s.Say("%s stay until their locks end", units.Count(swept.Locked, "unreferenced object"))
	}
	for _, pinned := range swept.Pinned {
		s.Say("the data of deleted backup %s stays while it is being restored; if the cluster that restores it is lost, run `cairn repo sweep %s --abandon`", pinned, name)
	}
	return Swept{swept.Freed, swept.Locked}, nil
}

// dropStalled drops the incomplete backups of this cluster's attempts that have ended. Their tasks may
// be waiting for the very space that the sweep frees. The next attempts reuse the objects.
func (s BackupService) dropStalled(ctx context.Context, repo *backup.Repo, running []*backup.Index) error {
	cluster, err := s.clusterUUID(ctx)
	if err != nil {
		return err
	}
	for _, x := range running {
		if x.Task == 0 || x.ClusterUUID != cluster {
			continue
		}
		t, err := s.Tasks().Get(ctx, x.Task)
		if err == nil && (t.State != pb.TaskState_TASK_STATE_RUNNING || uint64(t.Attempt) > x.Attempt) {
			err = repo.Drop(ctx, x)
		}
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
	}
	return nil
}

// renewNewestLocks keeps the newest backup of each of this cluster's volumes and VMs locked, also if
// no further backup succeeds.
func (s BackupService) renewNewestLocks(ctx context.Context, repo *backup.Repo, alive func()) error {
	if !repo.Immutable() {
		return nil
	}
	cluster, err := s.clusterUUID(ctx)
	if err != nil {
		return err
	}
	l, err := repo.Summaries(ctx, "", alive)
	if err != nil {
		return err
	}
	newest := map[string]*backup.Index{}
	for _, x := range slices.Concat(l.Complete, l.Documents) { // oldest first
		if x.ClusterUUID == cluster {
			newest[x.Volume] = x
		}
	}
	for _, x := range newest {
		if exists, err := s.sourceExists(ctx, x); err != nil {
			return err
		} else if !exists {
			continue
		}
		whole, err := repo.Find(ctx, x.Name())
		if err == nil {
			_, err = repo.RenewLockWithProgress(ctx, whole, func(int64) { alive() })
		}
		if k := status.Of(err); k == status.Corrupt || k == status.NotFound { // the others must not lapse because of it
			s.Say("warning: the lock of backup %s was not renewed: %v", x.Name(), err)
		} else if err != nil {
			return err
		}
		alive()
	}
	return nil
}

// sourceExists reports whether what x is a backup of may still exist under that name. The last
// backup of anything else must become deletable one day.
func (s BackupService) sourceExists(ctx context.Context, x *backup.Index) (_ bool, err error) {
	switch kind, name := x.Document(); kind {
	case backup.DocumentMeta:
	case backup.DocumentVM:
		_, err = s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	default:
		_, err = s.Meta.Volume(ctx, x.Volume)
	}
	if status.Of(err) == status.NotFound {
		return false, nil
	}
	return true, err
}
