package leader_test

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/sim/metarig"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// beginSurvey lists the backups of volume v as they are now, of which the given ones are damaged. It
// returns the function that reports this.
func (r *policyRig) beginSurvey(damaged ...uint64) (report func()) {
	id := r.Do(&pb.Command{Op: &pb.Command_CreateTask{CreateTask: &pb.CreateTask{Task: &pb.Task{Kind: "survey", Scope: &pb.TaskScope{Repository: "safe"}}}}}).Task.Id
	send := func(s *pb.BackupSurvey) *pb.Result {
		for i := 0; i < 3 && state.TaskByID(r.KV, id).State != pb.TaskState_TASK_STATE_RUNNING; i++ {
			r.Lead(time.Second)
		}
		return r.Do(&pb.Command{Task: metarig.Attempt(state.TaskByID(r.KV, id)), Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{Survey: s}}})
	}
	number, found := send(&pb.BackupSurvey{}).Condition.Survey, &pb.SurveyedBackups{Summary: &pb.BackupDamage{Name: "v", Why: "a flipped bit"}}
	for _, point := range r.backups {
		if slices.Contains(damaged, point.Sequence) {
			found.Damaged = append(found.Damaged, point.Name)
		} else {
			found.Good = append(found.Good, point.Name)
		}
	}
	return func() {
		send(&pb.BackupSurvey{Number: number, Subjects: []*pb.SurveyedBackups{found}})
		r.End(state.TaskByID(r.KV, id), nil)
	}
}

func (r *policyRig) runNow() {
	subject := &pb.PolicySubject{VolumeId: state.VolumeByName(r.KV, "v").Id}
	r.Do(&pb.Command{Op: &pb.Command_RequestRun{RequestRun: &pb.RequestRun{Policy: "p", Subjects: []*pb.PolicySubject{subject}}}})
	r.run(time.Second, time.Second)
}

// wantBackups compares the sequence numbers of the complete backups, which are negative for bad ones.
func (r *policyRig) wantBackups(want ...int) {
	r.t.Helper()
	var got []int
	for _, point := range r.Status("v").Record.Backups.Points {
		if point.Complete {
			got = append(got, map[bool]int{false: 1, true: -1}[point.Bad]*int(point.Sequence))
		}
	}
	if !slices.Equal(got, want) {
		r.t.Fatalf("the backups are %v, want %v", got, want)
	}
}

func rigWithBackups(t *testing.T, n int, keep map[string]uint32) *policyRig {
	r, p := newPolicyRig(t, "v"), metarig.Hourly("safe")
	p.KeepBackups, p.EverySeconds, p.BackupEverySeconds = keep, 300*24*3600, 300*24*3600
	r.Do(metarig.PutPolicy(p))
	for range n {
		r.runNow()
	}
	return r
}

func TestDamagedBackupDisplacesNoGoodOne(t *testing.T) {
	r := rigWithBackups(t, 2, map[string]uint32{"last": 2})
	r.beginSurvey(2)()
	if all, ofTenant := state.DamagedRepositories(r.KV, ""), state.DamagedRepositories(r.KV, "acme"); len(all) != 1 || len(ofTenant) != 0 {
		t.Errorf("an administrator sees %v, and a tenant %v", all, ofTenant)
	}
	r.run(time.Second, time.Second)
	r.wantBackups(1, -2, 3)
	if rec := r.Status("v").Record; rec.NeedsFull || rec.Damage != "" || !rec.Backups.Points[2].Full {
		t.Errorf("after the repair: %v", rec)
	}
}

func TestOutdatedSurveyChangesNothing(t *testing.T) {
	r := rigWithBackups(t, 2, map[string]uint32{"last": 9})
	late := r.beginSurvey()
	r.beginSurvey(1)()
	r.runNow()
	late()
	if r.wantBackups(-1, 2, 3); len(state.DamagedRepositories(r.KV, "")) != 1 {
		t.Error("the damage is no longer reported")
	}
}

func TestRepairedBackupTakesItsTiersBack(t *testing.T) {
	r := rigWithBackups(t, 1, map[string]uint32{"monthly": 2})
	r.beginSurvey(1)()
	r.runNow()
	r.wantBackups(-1, 2)
	r.beginSurvey()()
	r.runNow()
	if r.wantBackups(1, 3); len(state.DamagedRepositories(r.KV, "")) != 0 {
		t.Error("the damage is still reported")
	}
}

func TestFullRepositoryExpiresAndSweeps(t *testing.T) {
	r := rigWithBackups(t, 4, map[string]uint32{"last": 9})
	sweeps := 0
	r.before = func(action string) error {
		if action != "backup" {
			return nil
		}
		if _, _, err := r.ReportRun(r.Running(policy.RunKind)[0], &pb.ReportRun{RepositoryFull: true}); err != nil {
			t.Error(err)
		}
		return status.Errorf(status.NoSpace, "full")
	}
	try := func(want int) {
		t.Helper()
		r.runNow()
		r.Lead(time.Second)
		for _, sweep := range r.Running(state.SweepKind) {
			sweeps++
			r.End(sweep, nil)
		}
		if sweeps != want {
			t.Fatalf("%d sweeps, want %d", sweeps, want)
		}
	}
	r.Change(func(p *pb.ProtectionPolicy) { p.KeepBackups["last"] = 2 })
	try(1)
	try(1) // nothing has expired since
	r.wantBackups(1, 2, 3, 4)
	r.Lead(25 * time.Hour)
	try(2)
	r.wantBackups(3, 4)
	r.beginSurvey(3, 4)()
	try(3)
	r.wantBackups(-3, -4) // they are all that can be salvaged
}

func TestVerificationsTakeTurns(t *testing.T) {
	r, p := newPolicyRig(t, "u", "v", "w"), metarig.Hourly("safe")
	p.VerifyEverySeconds = 24 * 3600
	r.Do(metarig.PutPolicy(p))
	for range 72 * 6 {
		r.run(10*time.Minute, 5*time.Minute)
		if running := r.Running(policy.VerifyKind); len(running) > 1 {
			t.Fatalf("%d verifications at once", len(running))
		} else if len(running) == 1 {
			r.End(running[0], nil)
		}
	}
	for _, rec := range state.Protections(r.KV, "p") {
		if n := rec.Verify.GetEnded(); n < 3 || n > 4 || rec.Missed > 0 {
			t.Errorf("%d daily verifications in three days, and %d missed runs", n, rec.Missed)
		}
	}
}
