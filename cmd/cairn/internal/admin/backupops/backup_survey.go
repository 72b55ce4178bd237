// This file tells the cluster which backups a registered repository has recorded as damaged. Only tasks
// may do that, so a command starts one.

package backupops

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	surveyKind = "survey"

	surveyBatch      = 64        // subjects in one report, and names in the arguments of one task
	surveyBatchBytes = 256 << 10 // after which a report is sent
	damageTextBytes  = 400
	// surveyPatience is how long a survey may delay the command or the task that it follows.
	surveyPatience = 30 * time.Second
)

// surveyRequest selects what to report. It is also the arguments of a task of the kind "survey".
type surveyRequest struct {
	Names   []string `json:"names,omitempty"`   // volumes and documents
	Deleted bool     `json:"deleted,omitempty"` // a user has deleted some of their backups
	Damaged bool     `json:"damaged,omitempty"` // also all that the repository or the cluster knows to have damage

	unreachable bool // the command has failed for that reason, so the survey should too
}

func runSurvey(ctx context.Context, run *admin.TaskRun) (any, error) {
	var s surveyRequest
	err := run.Arguments(&s)
	for _, name := range s.Names {
		err = cmp.Or(err, checkBackupName(name))
	}
	if err != nil {
		return nil, err
	}
	repo, err := Repositories(run.Session).Open(ctx, run.Task().Scope.GetRepository())
	if err == nil {
		err = surveyRepository(ctx, run, repo, s)
	}
	return nil, admin.GiveUp(err) // the next sweep or run catches up
}

// reportRepository ends an attempt, whose steps have returned outcome, with what it has learned about
// its repository.
func reportRepository(ctx context.Context, r *admin.TaskRun, outcome error) {
	var err error
	switch kind := r.Task().Kind; {
	case ctx.Err() != nil:
	case attemptOf(r).opened == nil && backup.Outside(outcome) != "" && r.Task().Scope.GetRepository() != "":
		if _, recorded, _ := Backups(r.Session).writer(ctx); recorded { // by the same state version
			_, err = reportRun(ctx, r, &pb.ReportRun{RepositoryProblem: strings.ToValidUTF8(status.Plain(outcome), "")})
		}
	case attemptOf(r).opened == nil:
	case backup.Outside(outcome) == backup.Full:
		_, err = reportRun(ctx, r, &pb.ReportRun{RepositoryFull: true})
	case backup.Outside(outcome) != "", kind == policy.RunKind, kind == policy.VerifyKind, kind == surveyKind: // these have made their own
	case kind == policy.ScanKind, kind == policy.UpdateKind, kind == policy.RetireKind: // the damage is not in this cluster's backups
	case kind == state.SweepKind:
		err = surveyRepository(ctx, r, attemptOf(r).opened, surveyRequest{Damaged: true})
	default:
		ctx, cancel := context.WithTimeout(ctx, surveyPatience)
		defer cancel()
		err = surveyRepository(ctx, r, attemptOf(r).opened, surveyRequest{Damaged: true})
	}
	if err != nil && status.Of(err) != status.Fenced {
		r.Say("warning: the cluster has not recorded the state of repository %s: run `cairn repo sweep %[1]s` (%v)", r.Task().Scope.GetRepository(), err)
	}
}

func reportRun(ctx context.Context, r *admin.TaskRun, op *pb.ReportRun) (*pb.Result, error) {
	return r.Meta.Do(ctx, &pb.Command{Op: &pb.Command_ReportRun{ReportRun: op}})
}

// surveyRepository reads indexes and records of damage, but no data.
func surveyRepository(ctx context.Context, r *admin.TaskRun, repo *backup.Repo, s surveyRequest) error {
	res, err := reportRun(ctx, r, &pb.ReportRun{Survey: &pb.BackupSurvey{}})
	if err != nil {
		return err
	}
	names := slices.Clone(s.Names)
	if s.Damaged {
		damages, err := repo.Damages(ctx)
		if err != nil {
			return err
		}
		names = slices.AppendSeq(names, maps.Keys(damages))
		for _, d := range res.Condition.Damage {
			names = append(names, d.Name)
		}
	}
	if names = subjectsOf(names); len(names) == 0 {
		return nil
	}
	cluster, err := Backups(r.Session).clusterUUID(ctx)
	if err != nil {
		return err
	}
	report := &pb.BackupSurvey{Number: res.Condition.Survey, Deleted: s.Deleted}
	for i, name := range names {
		found, err := newCatalog(repo, r.Heartbeat).survey(ctx, name, cluster)
		if err != nil {
			return err
		}
		if report.Subjects = append(report.Subjects, found); i == len(names)-1 || len(report.Subjects) == surveyBatch || proto.Size(report) > surveyBatchBytes {
			if _, err := reportRun(ctx, r, &pb.ReportRun{Survey: report}); err != nil {
				return err
			}
			report.Subjects = nil
		}
	}
	return nil
}

// subjectsOf returns each VOLUME that occurs in names, which may have an @ID.
func subjectsOf(names []string) (subjects []string) {
	for _, name := range names {
		if volume, _ := ids.ParseName(name); volume != "" {
			subjects = append(subjects, volume)
		}
	}
	slices.Sort(subjects)
	return slices.Compact(subjects)
}

// catalog finds the outlines of backups, and lists each volume once. After an error it finds nothing.
type catalog struct {
	repo   *backup.Repo
	step   func()
	listed map[string]backup.Listing
	err    error
}

func newCatalog(repo *backup.Repo, step func()) *catalog {
	return &catalog{repo: repo, step: step, listed: map[string]backup.Listing{}}
}

// complete returns the complete backups of a volume or document, oldest first.
func (c *catalog) complete(ctx context.Context, volume string) []*backup.Index {
	if _, read := c.listed[volume]; !read && c.err == nil {
		c.listed[volume], c.err = c.repo.Outlines(ctx, volume, c.step)
	}
	return slices.Concat(c.listed[volume].Complete, c.listed[volume].Documents)
}

// find returns the complete backup VOLUME@ID, or nil.
func (c *catalog) find(ctx context.Context, name string) *backup.Index {
	volume, id := ids.ParseName(name)
	return withID(c.complete(ctx, volume), id)
}

// unreadable reports whether the backup VOLUME@ID has a damaged index.
func (c *catalog) unreadable(ctx context.Context, name string) bool {
	volume, id := ids.ParseName(name)
	return c.find(ctx, name) == nil && slices.ContainsFunc(c.listed[volume].Damaged, func(d backup.Damaged) bool { return d.ID == id })
}

// damage says why a backup or one of its parts cannot be restored, or returns "".
func (c *catalog) damage(ctx context.Context, x *backup.Index) string {
	why := x.Damage
	for _, name := range x.Parts {
		if part := c.find(ctx, name); part != nil {
			why = cmp.Or(why, part.Damage)
		} else {
			why = cmp.Or(why, "it lacks "+name)
		}
	}
	return why
}

// metDamage reports whether any backup that was listed is damaged.
func (c *catalog) metDamage() bool {
	for _, l := range c.listed {
		if len(l.Damaged) > 0 || slices.ContainsFunc(slices.Concat(l.Complete, l.Documents), func(x *backup.Index) bool { return x.Damage != "" }) {
			return true
		}
	}
	return false
}

// survey sorts the backups of a volume or document into good and damaged ones. The parts of a VM's
// backup count with their manifest.
func (c *catalog) survey(ctx context.Context, name, cluster string) (*pb.SurveyedBackups, error) {
	d := &pb.BackupDamage{Name: name, Metadata: name == backup.DocumentName(backup.DocumentMeta, cluster)}
	if kind, vm := (&backup.Index{Volume: name}).Document(); kind == backup.DocumentVM {
		d.Vm = vm
	}
	s := &pb.SurveyedBackups{Summary: d}
	for _, x := range c.complete(ctx, name) {
		if why := c.damage(ctx, x); why == "" {
			s.Good, d.Replaced = append(s.Good, x.ID), true
		} else if x.VM == d.Vm {
			s.Damaged, d.Id, d.Why, d.Replaced = append(s.Damaged, x.ID), x.ID, why, false
			d.Tenant = admin.ValueOr(x.Settings, backup.VolumeSettings{}).Tenant
		}
	}
	for _, lost := range c.listed[name].Damaged {
		replaced := slices.ContainsFunc(s.Good, func(id string) bool { return !lost.MayBeNewer(id) })
		if s.Damaged = append(s.Damaged, lost.ID); d.Id == "" || !replaced {
			d.Id, d.Why, d.Replaced = lost.ID, lost.Err.Error(), replaced
		}
	}
	d.Why = strings.ToValidUTF8(d.Why[:min(len(d.Why), damageTextBytes)], "")
	return s, c.err
}

// storedName returns the name under which a repository lists a subject's backup, as VOLUME@ID.
func storedName(s *pb.PolicySubject, point *pb.RecoveryPoint, cluster string) string {
	name := point.StoredAs
	if s.Metadata {
		name = backup.DocumentName(backup.DocumentMeta, cluster)
	} else if s.Vm != "" {
		name = manifestName(name)
	}
	return ids.SnapshotName(name, point.Name)
}

// updateCluster starts a survey after a command, if the cluster's view of a registered repository may
// be outdated: if s asks for one, if it has damage, or if outdated accepts one of its recovery points.
func (r RepoRef) updateCluster(ctx context.Context, s surveyRequest, outdated func(name string, bad bool) bool) {
	if r.Repo != nil || !r.AsOf.IsZero() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, surveyPatience)
	defer cancel()
	rep, err := Policies(r.Session).query(ctx, "", outdated != nil)
	for _, p := range rep.GetProtections() {
		for _, point := range p.Record.GetBackups().GetPoints() {
			if name := storedName(p.Record.Subject, point, rep.ClusterUuid); p.Record.Repository == r.Name && point.Complete && outdated(name, point.Bad) {
				s.Names = append(s.Names, name)
			}
		}
	}
	s.Damaged = s.Damaged || slices.ContainsFunc(rep.GetPolicies().GetDamaged(), func(c *pb.RepositoryCondition) bool {
		return c.Repository == r.Name && (len(c.Damage) > 0 || c.Problem != "")
	})
	if err == nil && rep.Policies.GetSurveys() {
		err = r.awaitSurveys(ctx, s)
	}
	if err != nil && !s.unreachable {
		r.Say("warning: `cairn status` and `cairn protect show` may not show this before the next sweep or backup: %v", err)
	}
}

func (r RepoRef) awaitSurveys(ctx context.Context, s surveyRequest) error {
	var tasks []uint64
	for rest := subjectsOf(s.Names); len(rest) > 0 || s.Damaged; rest, s.Damaged = rest[len(s.Names):], false {
		s.Names = rest[:min(len(rest), surveyBatch)]
		t, err := admin.Tasks(r.Session).Start(ctx, admin.TaskSpec{Kind: surveyKind, Arguments: s, Summary: "record the state of the backups in " + r.Name, Scope: &pb.TaskScope{Repository: r.Name}})
		if err != nil {
			return err
		}
		tasks = append(tasks, t.Id)
	}
	for _, id := range tasks {
		if _, err := admin.Tasks(r.Session).Wait(ctx, id); err != nil {
			return err
		}
	}
	return nil
}
