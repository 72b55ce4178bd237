package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestProtectionFindings(t *testing.T) {
	if fs := ViewProtection(&pb.QueryReply{Policies: &pb.PolicyReport{Paused: true}}).Findings(); fs != nil {
		t.Errorf("a cluster without policies: %v", fs)
	}
	failed := &pb.PolicyOutcome{Failed: true, Reason: "the reason"}
	for says, c := range map[string]struct {
		edit func(*pb.PolicyReport, *pb.ProtectionStatus)
		exit int
	}{
		"without a policy: a": {func(r *pb.PolicyReport, _ *pb.ProtectionStatus) { r.Unprotected, r.UnprotectedCount = []string{"a"}, 1 }, 0},
		"policy p is paused":  {func(r *pb.PolicyReport, _ *pb.ProtectionStatus) { r.Policies[0].Paused = true }, 0},
		"does not exist: VM web": {func(r *pb.PolicyReport, _ *pb.ProtectionStatus) {
			r.Missing = []*pb.MissingName{{Policy: "p", Name: "web", Vm: true}}
		}, 0},
		"all policies are paused":                   {func(r *pb.PolicyReport, _ *pb.ProtectionStatus) { r.Paused = true }, 1},
		"last run failed for volume db: the reason": {func(_ *pb.PolicyReport, st *pb.ProtectionStatus) { st.Record.Run.Last = failed }, 1},
		"newest good backup is 3d old":              {func(_ *pb.PolicyReport, st *pb.ProtectionStatus) { st.BackupOverdue = true }, 1},
		"drill failed for volume db: the reason":    {func(_ *pb.PolicyReport, st *pb.ProtectionStatus) { st.Record.Drill.Last = failed }, 1},
		"drill is overdue for volume db: too full":  {func(_ *pb.PolicyReport, st *pb.ProtectionStatus) { st.DrillOverdue, st.DrillBlocked = true, "too full" }, 1},
		"found a wrong backup of volume db": {func(_ *pb.PolicyReport, st *pb.ProtectionStatus) {
			st.Record.Drill.Last, st.Record.NeedsFull = failed, true
		}, 2},
	} {
		report := &pb.PolicyReport{Policies: []*pb.ProtectionPolicy{{Name: "p"}}}
		st := &pb.ProtectionStatus{Name: "db", Selected: true, Backup: &pb.PointAge{AgeMs: 3 * 24 * 3600e3},
			Record: &pb.Protection{Policy: "p", Run: &pb.PolicyJob{}, Drill: &pb.PolicyJob{}}}
		c.edit(report, st)
		w := &Cluster{}
		w.Find(ViewProtection(&pb.QueryReply{Policies: report, Protections: []*pb.ProtectionStatus{st}}).Findings()...)
		if len(w.Evidence) != 1 || !strings.Contains(w.Evidence[0].What, says) || w.ExitCode() != c.exit {
			t.Errorf("want %q with exit status %d: %v", says, c.exit, w.Evidence)
		}
	}
}

func TestStateOfAPolicyThatSelectsNothing(t *testing.T) {
	record := &pb.Protection{Policy: "p"}
	for _, c := range []struct {
		subjects []*pb.ProtectionStatus
		want     string
	}{
		{nil, "selects nothing"},
		{[]*pb.ProtectionStatus{{Name: "untagged", Record: record}}, "selects nothing"},
		{[]*pb.ProtectionStatus{{Name: "untagged", Record: record}, {Name: "db", Selected: true, Record: record}}, "ok"},
	} {
		w := ViewProtection(&pb.QueryReply{Policies: &pb.PolicyReport{Policies: []*pb.ProtectionPolicy{{Name: "p"}}}, Protections: c.subjects})
		if got := w.Policies[0].State; got != c.want {
			t.Errorf("with %v the state is %q, want %q", c.subjects, got, c.want)
		}
	}
}
