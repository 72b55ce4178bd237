// This file records what tasks find in a repository: damaged backups, a lack of space, and that it cannot be
// opened. The repository has the true state of each backup, and the cluster keeps a copy for retention and status.

package state

import (
	"cmp"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// SurveyFormat is the first state version with surveys of repositories, and scheduled verifications.
const SurveyFormat = 8

const (
	backupSurveys = "backup-surveys" // the counter

	// maxDamaged limits the subjects of one survey, and those that a repository's condition lists. It
	// does not limit the recovery points that are marked.
	maxDamaged     = 256
	maxDamageBytes = 1024 // of one pb.BackupDamage
)

func conditionKey(repository string) []byte { return key(tMeta, "repository-condition/", repository) }

func conditionOf(kv KV, repository string) *pb.RepositoryCondition {
	return cmp.Or(one[pb.RepositoryCondition](kv, conditionKey(repository)), &pb.RepositoryCondition{Repository: repository})
}

// DamagedRepositories returns the repositories that have damaged backups, a problem or doubtful objects. If tenant is
// not "", only that tenant's repositories and backups exist.
func DamagedRepositories(kv KV, tenant string) []*pb.RepositoryCondition {
	return slices.DeleteFunc(all[pb.RepositoryCondition](kv, conditionKey(""), nil, 0), func(c *pb.RepositoryCondition) bool {
		c.Damage = slices.DeleteFunc(c.Damage, func(d *pb.BackupDamage) bool { return tenant != "" && d.Tenant != tenant })
		return len(c.Damage) == 0 && c.Problem == "" && c.DoubtfulObjects == 0 || MayUseRepository(kv, c.Repository, tenant) != nil
	})
}

// reportOfTask handles ReportRun.
func (a *apply) reportOfTask(op *pb.ReportRun) (*pb.Result, error) {
	name := a.task.GetScope().GetRepository()
	ofRepository := op.Survey != nil || op.RepositoryFull || op.RepositoryProblem != "" || op.DoubtfulObjects != nil
	switch s := a.standbyOfTask(a.task); {
	case len(op.Found) > 0:
		return a.reportFound(op.Found)
	case s != nil && !ofRepository:
		return a.reportStandby(s, op)
	case !ofRepository:
		return a.reportRun(a.task.GetId(), op)
	case name == "":
		return nil, status.Errorf(status.Permission, "only a task that uses a repository may report on it")
	case op.RepositoryProblem != "":
		a.setProblem(name, shortened(op.RepositoryProblem))
		return &pb.Result{}, nil
	case op.DoubtfulObjects != nil:
		c := conditionOf(a.kv, name)
		c.DoubtfulObjects = *op.DoubtfulObjects
		put(a.kv, conditionKey(name), c)
		return &pb.Result{}, nil
	case op.RepositoryFull:
		return &pb.Result{}, a.sweepFull(name)
	case op.Survey.Number != 0:
		return &pb.Result{}, a.applySurvey(name, op.Survey)
	}
	a.setProblem(name, "")
	begun := &pb.RepositoryCondition{Survey: next(a.kv, backupSurveys)}
	for _, d := range conditionOf(a.kv, name).Damage { // the result is stored with the session, so it has only names
		begun.Damage = append(begun.Damage, &pb.BackupDamage{Name: d.Name})
	}
	return &pb.Result{Condition: begun}, nil
}

// setProblem records why a repository cannot be opened, or with "" that it can.
func (a *apply) setProblem(repository, problem string) {
	c := conditionOf(a.kv, repository)
	if c.Problem == problem {
		return
	}
	if c.Problem == "" {
		a.event("repository %s is unreachable", repository)
	}
	c.Problem = problem
	put(a.kv, conditionKey(repository), c)
}

func lastSurvey(kv KV) uint64 { return u64(kv.Get(key(tMeta, backupSurveys))) }

func (a *apply) applySurvey(repository string, survey *pb.BackupSurvey) error {
	malformed := func(s *pb.SurveyedBackups) bool {
		return s.Summary.GetName() == "" || proto.Size(s.Summary) > maxDamageBytes
	}
	if survey.Number > lastSurvey(a.kv) || len(survey.Subjects) > maxDamaged || slices.ContainsFunc(survey.Subjects, malformed) {
		return status.Errorf(status.Invalid, "a survey needs the number that it began with, and at most %d named summaries of up to %d bytes", maxDamaged, maxDamageBytes)
	}
	a.recordDamage(repository, survey)
	if survey.Deleted {
		a.backupsDeleted(repository)
	}
	if r := a.protectionOfTask(a.task.Id); r != nil && r.Run.Task == a.task.Id { // runs are too many to read all records
		a.follow(PolicyByName(a.kv, r.Policy), r, survey)
		return nil
	}
	for _, p := range Policies(a.kv) {
		for _, r := range Protections(a.kv, p.Name) {
			if r.Repository == repository {
				a.follow(p, r, survey)
			}
		}
	}
	return nil
}

// follow makes a run due at once if the newest backup has turned out to be damaged. A run that finds its
// own backup damaged does not, because it might be repeated without end.
func (a *apply) follow(p *pb.ProtectionPolicy, r *pb.Protection, survey *pb.BackupSurvey) {
	known := r.NeedsFull
	if !policy.Follow(p, r, survey) {
		return
	}
	if r.NeedsFull && !known && r.Run.Task != a.task.Id {
		r.Run.Slot = nil
		next(a.kv, policyChanges)
	}
	a.putProtection(r)
}

func (a *apply) recordDamage(repository string, survey *pb.BackupSurvey) {
	c := conditionOf(a.kv, repository)
	var found []string
	for _, s := range survey.Subjects {
		d := proto.CloneOf(s.Summary)
		d.Survey, d.Count = survey.Number, uint32(len(s.Damaged))
		switch i := slices.IndexFunc(c.Damage, func(old *pb.BackupDamage) bool { return old.Name == d.Name }); {
		case i < 0 && d.Count > 0:
			c.Damage, found = append(c.Damage, d), append(found, d.Name)
		case i < 0 || c.Damage[i].Survey > d.Survey:
		case d.Count > 0:
			c.Damage[i] = d
		default:
			c.Damage = slices.Delete(c.Damage, i, i+1)
		}
	}
	if len(found) > 0 {
		a.event("repository %s has damaged backups of %s", repository, listed(found))
	}
	slices.SortFunc(c.Damage, worseDamage)
	c.Damage = c.Damage[:min(len(c.Damage), maxDamaged)]
	put(a.kv, conditionKey(repository), c)
}

func worseDamage(a, b *pb.BackupDamage) int {
	switch {
	case a.Replaced == b.Replaced:
		return strings.Compare(a.Name, b.Name)
	case a.Replaced:
		return 1
	}
	return -1
}

// backupsReported notes what a run has changed in its repository. A survey that has already begun may
// not have seen its backup.
func (a *apply) backupsReported(r *pb.Protection, op *pb.ReportRun) {
	if op.BackedUp {
		policy.Find(r.Backups, r.Sequence).Survey = lastSurvey(a.kv)
		a.setProblem(r.Repository, "")
	}
	if len(op.GoneBackups) > 0 {
		a.backupsDeleted(r.Repository)
	}
}

func (a *apply) startVerify(p *pb.ProtectionPolicy, r *pb.Protection, op *pb.SchedulePolicy) error {
	switch {
	case r.Verify.GetTask() != 0 || p.VerifyEverySeconds <= 0:
		return status.Errorf(status.Conflict, "no verification of policy %s is due", p.Name)
	case op.Task == nil:
		policy.BeginVerify(p, r, 0, a.policyNow())
		policy.EndVerify(r, &pb.PolicyOutcome{UnixNs: a.now, Failed: true, Reason: op.Reason})
	default:
		id, err := a.startPolicyTask(r, op.Task)
		if err != nil {
			return err
		}
		policy.BeginVerify(p, r, id, a.policyNow())
	}
	a.putProtection(r)
	return nil
}
