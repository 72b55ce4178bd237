package metanode

import (
	"fmt"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/proto/pb"
)

// Two VMs share a volume, which must not make the scrape fail.
func TestPolicyMetrics(t *testing.T) {
	vm := func(name string, overdue bool) *pb.ProtectionStatus {
		return &pb.ProtectionStatus{Selected: true, BackupOverdue: overdue, Record: &pb.Protection{Policy: "p", Missed: 2, Subject: &pb.PolicySubject{Vm: name}},
			Volumes: []*pb.ProtectedVolume{{Id: 1, Name: "shared", Snapshot: &pb.PointAge{AgeMs: 1500}}}}
	}
	got := scrapePolicies(t, &pb.PolicyReport{Policies: []*pb.ProtectionPolicy{{Name: "p", Repository: "r"}}, UnprotectedCount: 3}, vm("a", true), vm("b", false))
	for _, want := range []string{"cairn_recovery_point_age_seconds snapshot p shared 1.5", "cairn_recovery_point_age_seconds backup p shared +Inf",
		"cairn_policy_subjects p overdue 1", "cairn_policy_subjects p selected 2", "cairn_policy_missed_runs_total p 4", "cairn_volumes_without_policy 3"} {
		if !strings.Contains(got, want+"\n") {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}

// The cluster has no policy, and two standbys have the same name.
func TestStandbyMetrics(t *testing.T) {
	got := scrapePolicies(t, &pb.PolicyReport{Standbys: []*pb.StandbyStatus{
		{Standby: &pb.Standby{Id: "1", Name: "web", Vm: true}, State: "unfollowed", Point: &pb.PointAge{AgeMs: 90500}},
		{Standby: &pb.Standby{Id: "2", Name: "web", Vm: true}, State: "pending"},
		{Standby: &pb.Standby{Id: "3", Name: "db", Active: true}, State: "split-brain", Unprotected: true},
	}})
	const want = `cairn_standby_age_seconds 1 vm web 90.5
cairn_standby_age_seconds 2 vm web +Inf
cairn_standbys pending 1
cairn_standbys split-brain 1
cairn_standbys unfollowed 1
cairn_standbys unprotected 1
`
	if got != want {
		t.Errorf("the metrics are\n%s", got)
	}
}

func scrapePolicies(t *testing.T, report *pb.PolicyReport, all ...*pb.ProtectionStatus) string {
	reg := prometheus.NewRegistry()
	reg.MustRegister(metrics.Collect(func(emit func(prometheus.Metric)) {
		policyMetrics(report, all, emit)
	}))
	families, err := reg.Gather()
	if err != nil {
		t.Fatal(err)
	}
	var got strings.Builder
	for _, f := range families {
		for _, m := range f.Metric {
			got.WriteString(f.GetName())
			for _, l := range m.Label {
				got.WriteString(" " + l.GetValue())
			}
			fmt.Fprintln(&got, "", m.GetGauge().GetValue()+m.GetCounter().GetValue())
		}
	}
	return got.String()
}
