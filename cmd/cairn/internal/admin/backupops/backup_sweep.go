// This file frees the space of deleted backups, and renews the locks of the newest ones.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Swept is the JSON form of the result of a sweep.
type Swept struct {
	_ struct{} `doc:"the result of a sweep"`

	Freed    int `json:"freedObjects" doc:"objects that were deleted"`
	Locked   int `json:"lockedObjects" doc:"unreferenced objects that Object Lock still protects"`
	Doubtful int `json:"doubtfulObjects,omitempty" doc:"unreferenced objects that a missing backup may need"`
}

// SweepRepository holds the options of a sweep. It is also the stored arguments of its task.
type SweepRepository struct {
	request.Acts

	BreakLock bool `json:"-"`
	Abandon   bool `json:"abandon,omitempty" flag:"abandon" doc:"declare the repository complete: give up on backups of which only data is left and on other clusters' restores of deleted backups, and let sweeps free data from before the upgrade to 1.3"`
}

// Sweep deletes the objects that no backup needs: in a task if the repository is registered, and
// otherwise in this process.
func (r RepoRef) Sweep(ctx context.Context, o SweepRepository) (done Swept, err error) {
	if r.Repo == nil {
		t := state.SweepTask(r.Name)
		err = Repositories(r.Session).Run(ctx, r.Name, admin.TaskSpec{Kind: t.Kind, Arguments: o, Summary: t.Summary, Scope: t.Scope}, &done)
		return done, err
	}
	if _, err := admin.Tasks(r.Session).Here(notRegistered); err != nil {
		return done, err
	}
	err = WithLock(ctx, r.Repo, "", r.Who, r.Say, o.BreakLock, func(ctx context.Context) (err error) {
		if o.Abandon {
			if err := abandon(ctx, r.Repo, "", r.Say); err != nil {
				return err
			}
		}
		swept, err := r.Repo.Remove(ctx, nil)
		if err == nil {
			done = Backups(r.Session).saySwept(swept, r.String())
		}
		return err
	})
	return done, err
}

// saySwept tells the user what a sweep of a repository has freed and kept, and returns its result.
func (s BackupService) saySwept(swept backup.Swept, repo string) Swept {
	s.Say("%s removed", units.Count(swept.Freed, "object"))
	if swept.Locked > 0 {
		s.Say("%s stay until their locks end", units.Count(swept.Locked, "unreferenced object"))
	}
	if swept.Doubtful > 0 {
		s.Say("warning: kept %s, because a backup from before the upgrade to 1.3 may be missing: if the repository is complete and no earlier release writes to it, "+
			"free them with `cairn repo sweep %s --abandon`", units.Count(swept.Doubtful, "unreferenced object"), ids.ShellWord(repo))
	}
	if swept.UntilUpgrade > 0 {
		s.Say("warning: kept %s, because the repository has format 3, in which a backup of an earlier release may reuse them at any time: "+
			"run `cairn repo upgrade %s`, and sweep again", units.Count(swept.UntilUpgrade, "unreferenced object"), ids.ShellWord(repo))
	}
	for _, name := range swept.Incomplete {
		s.Say("unreferenced objects of the old formats stay while backup %s is incomplete: if no earlier release is making it, delete it with `cairn backup rm %s %s`", name, ids.ShellWord(repo), ids.ShellWord(name))
	}
	for _, pinned := range swept.Pinned {
		s.Say("the data of deleted backup %s stays while it is being restored; if the cluster that restores it is lost, run `cairn repo sweep %s --abandon`", pinned, ids.ShellWord(repo))
	}
	return Swept{Freed: swept.Freed, Locked: swept.Locked, Doubtful: swept.Doubtful}
}

// abandon keeps the pins of the given cluster, which knows when its own tasks have ended.
func abandon(ctx context.Context, repo *backup.Repo, cluster string, say func(string, ...any)) error {
	done, err := repo.Abandon(ctx, cluster)
	if err == nil {
		say("%s and %s abandoned", units.Count(done.Backups, "backup"), units.Count(done.Pins, "restore"))
	}
	return err
}

func runSweep(ctx context.Context, run *admin.TaskRun) (any, error) {
	s, name := Backups(run.Session), run.Task().Scope.GetRepository()
	var o SweepRepository
	if err := run.Arguments(&o); err != nil {
		return nil, err
	}
	repo, err := Repositories(run.Session).Open(ctx, name)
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
			return nil, Repositories(s.Session).outsideCause(err)
		}
	}
	steps, committed := 0, time.Now()
	var mu sync.Mutex // guards them during parallel listings
	alive := func() {
		mu.Lock()
		defer mu.Unlock()
		if steps++; time.Since(committed) >= admin.CommitInterval {
			_ = run.Commit(ctx, "sweep", steps) // only to show progress; the next report finds out if the attempt is over
			committed = time.Now()
		}
	}
	unrenewed, err := s.renewNewestLocks(ctx, repo, alive)
	if err != nil {
		return nil, Repositories(s.Session).outsideCause(err)
	}
	if err := expectNewestPoints(ctx, run, repo); err != nil {
		return nil, Repositories(s.Session).outsideCause(err)
	}
	swept, err := repo.Sweep(ctx, backup.SweepOptions{Ended: s.taskEnded, Step: alive})
	if err != nil {
		return nil, Repositories(s.Session).outsideCause(err)
	}
	if _, recorded, _ := s.writer(ctx); recorded { // by the same state version
		_, err = reportRun(ctx, run, &pb.ReportRun{DoubtfulObjects: new(uint64(swept.Doubtful))})
	}
	return s.saySwept(swept, name), cmp.Or(admin.GiveUp(unrenewed), err)
}

// renewNewestLocks keeps the newest backup of each of this cluster's volumes and VMs locked, also if
// no further backup succeeds. unrenewed is the failure of one backup, which must not stop the sweep.
func (s BackupService) renewNewestLocks(ctx context.Context, repo *backup.Repo, alive func()) (unrenewed, err error) {
	if !repo.Immutable() {
		return nil, nil
	}
	cluster, err := s.clusterUUID(ctx)
	if err != nil {
		return nil, err
	}
	l, err := repo.Summaries(ctx, "", alive)
	if err != nil {
		return nil, err
	}
	byName := map[string][]*backup.Index{}
	for _, x := range slices.Concat(l.Complete, l.Documents) { // oldest first
		if x.ClusterUUID == cluster {
			byName[x.Volume] = append(byName[x.Volume], x)
		}
	}
	for _, all := range byName {
		if exists, err := s.sourceExists(ctx, all[0]); err != nil {
			return nil, err
		} else if !exists {
			continue
		}
		if err := renewUpToIntact(ctx, repo, all, alive); backup.Outside(err) != "" {
			return nil, err
		} else if err != nil {
			s.Say("%v", err)
			unrenewed = err
		}
	}
	return unrenewed, nil
}

// renewUpToIntact renews the lock of the last of some backups and, if that is damaged, of the last intact one.
func renewUpToIntact(ctx context.Context, repo *backup.Repo, all []*backup.Index, alive func()) (failed error) {
	for i, x := range slices.Backward(all) {
		if x.Damage != "" && i < len(all)-1 {
			continue
		}
		whole, err := repo.Find(ctx, x.Name())
		if status.Of(err) == status.NotFound && backup.Outside(err) == "" { // it has just been deleted
			continue
		}
		if err == nil {
			_, err = repo.RenewLockWithProgress(ctx, whole, func(int64) { alive() })
		}
		switch alive(); {
		case backup.Outside(err) != "":
			return err
		case err != nil:
			failed = cmp.Or(failed, fmt.Errorf("%w; make a new backup", err))
		case whole.Damage == "":
			return failed
		}
	}
	return failed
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

// pointLookups is the number of recovery points that are looked up at a time.
const pointLookups = 16

// expectNewestPoints gives a receipt to those of the policies' newest good backups that the task's repository
// lacks, so that no sweep takes their data for unused.
func expectNewestPoints(ctx context.Context, r *admin.TaskRun, repo *backup.Repo) error {
	names, err := newestPoints(ctx, r)
	var missing sync.Map
	g := copier.NewGroup(ctx, pointLookups)
	for _, name := range names {
		g.Start(func(ctx context.Context) error {
			_, err := repo.Find(ctx, name)
			if r.Heartbeat(); backup.Outside(err) != "" {
				return err
			}
			if status.Of(err) == status.NotFound { // the sweep reports any other error
				missing.Store(name, true)
			}
			return nil
		})
	}
	if err = cmp.Or(err, g.Wait()); err == nil {
		names, err = newestPoints(ctx, r) // without those that have expired meanwhile
	}
	for _, name := range names {
		if _, is := missing.Load(name); is && err == nil {
			err = repo.Expect(ctx, name)
		}
	}
	return err
}

// newestPoints returns none while the cluster cannot record that one is missing.
func newestPoints(ctx context.Context, r *admin.TaskRun) (names []string, err error) {
	rep, err := Policies(r.Session).query(ctx, "", true)
	for _, p := range rep.GetProtections() {
		if !rep.Policies.GetSurveys() || p.Record.GetRepository() != r.Task().Scope.GetRepository() || p.Record.Backups == nil {
			continue
		}
		if point := policy.NewestGood(p.Record.Backups); point != nil {
			names = append(names, storedName(p.Record.Subject, point, rep.ClusterUuid))
		}
	}
	return names, err
}
