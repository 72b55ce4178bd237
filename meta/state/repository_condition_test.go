package state

import (
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func surveyBy(at *pb.TaskAttempt, s *pb.BackupSurvey) *pb.Command {
	return sentBy(at, &pb.Command{Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{Survey: s}}})
}

func (c *cluster) taskInRepository() *pb.TaskAttempt {
	c.ok(&pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: &pb.Repository{Name: "r", Id: "r", Url: "/r", Hosts: []string{"host-2"}}}}})
	return c.runTask(&pb.TaskScope{Repository: "r"})
}

func TestSurveyIsRefused(t *testing.T) {
	old, c := newTaskClusterAt(t, SurveyFormat-1), newTaskCluster(t)
	old.rejected(surveyBy(old.taskInRepository(), &pb.BackupSurvey{}), status.Fenced)
	c.rejected(surveyBy(c.runTask(nil), &pb.BackupSurvey{}), status.Permission)
	at := c.taskInRepository()
	number := c.ok(surveyBy(at, &pb.BackupSurvey{})).Condition.Survey
	c.rejected(surveyBy(at, &pb.BackupSurvey{Number: number + 1}), status.Invalid)
	c.rejected(surveyBy(at, &pb.BackupSurvey{Number: number, Subjects: []*pb.SurveyedBackups{{}}}), status.Invalid)
}

func TestProblemOfARepositoryLastsUntilItIsOpened(t *testing.T) {
	report := func(at *pb.TaskAttempt) *pb.Command {
		return sentBy(at, &pb.Command{Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{RepositoryProblem: "not mounted"}}})
	}
	c := newTaskCluster(t)
	c.rejected(report(c.runTask(nil)), status.Permission)
	at := c.taskInRepository()
	put := func(url string) *pb.Command {
		r := RepositoryByName(c.kv, "r")
		r.Url = url
		return &pb.Command{Op: &pb.Command_PutRepository{PutRepository: &pb.PutRepository{Repository: r}}}
	}
	for _, opened := range []func() *pb.Command{func() *pb.Command { return surveyBy(at, &pb.BackupSurvey{}) }, func() *pb.Command { return put("/moved") }} {
		c.ok(report(at))
		c.ok(put("/r"))
		if all := DamagedRepositories(c.kv, ""); len(all) != 1 || all[0].Problem != "not mounted" || len(DamagedRepositories(c.kv, "acme")) > 0 {
			t.Errorf("the conditions are %v", all)
		}
		if c.ok(opened()); len(DamagedRepositories(c.kv, "")) > 0 {
			t.Error("the problem stays")
		}
	}
}

func TestSurveysKeepTheWorstDamageUntilTheRepositoryIsRemoved(t *testing.T) {
	c := newTaskCluster(t)
	at := c.taskInRepository()
	for _, replaced := range []bool{true, false, true} {
		s := &pb.BackupSurvey{Number: c.ok(surveyBy(at, &pb.BackupSurvey{})).Condition.Survey}
		for i := range maxDamaged {
			s.Subjects = append(s.Subjects, &pb.SurveyedBackups{Summary: &pb.BackupDamage{Name: fmt.Sprint(replaced, i), Replaced: replaced}, Damaged: []string{"1"}})
		}
		c.ok(surveyBy(at, s))
	}
	if damage := DamagedRepositories(c.kv, "")[0].Damage; len(damage) != maxDamaged || damage[maxDamaged-1].Replaced {
		t.Errorf("%d entries, of which the last is %v", len(damage), damage[len(damage)-1])
	}
	c.ok(cancelOf(at.Id))
	c.ok(&pb.Command{Op: &pb.Command_DeleteRepository{DeleteRepository: &pb.DeleteRepository{Name: "r"}}})
	if c.taskInRepository(); len(DamagedRepositories(c.kv, "")) > 0 {
		t.Error("a new repository has inherited the damage")
	}
}

func TestDoubtfulObjectsAreKnownUntilTheNextSweep(t *testing.T) {
	report := func(at *pb.TaskAttempt, n uint64) *pb.Command {
		return sentBy(at, &pb.Command{Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{DoubtfulObjects: &n}}})
	}
	c := newTaskCluster(t)
	c.rejected(report(c.runTask(nil), 1), status.Permission)
	at := c.taskInRepository()
	c.ok(report(at, 3))
	c.ok(surveyBy(at, &pb.BackupSurvey{}))
	if all := DamagedRepositories(c.kv, ""); len(all) != 1 || all[0].DoubtfulObjects != 3 {
		t.Errorf("the conditions are %v", all)
	}
	if c.ok(report(at, 0)); len(DamagedRepositories(c.kv, "")) > 0 {
		t.Error("the objects stay doubtful")
	}
}
