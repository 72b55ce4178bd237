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
	reg := prometheus.NewRegistry()
	reg.MustRegister(metrics.Collect(func(emit func(prometheus.Metric)) {
		policyMetrics(&pb.PolicyReport{Policies: []*pb.ProtectionPolicy{{Name: "p", Repository: "r"}}, UnprotectedCount: 3}, []*pb.ProtectionStatus{vm("a", true), vm("b", false)}, emit)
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
	for _, want := range []string{"cairn_recovery_point_age_seconds snapshot p shared 1.5", "cairn_recovery_point_age_seconds backup p shared +Inf",
		"cairn_policy_subjects p overdue 1", "cairn_policy_subjects p selected 2", "cairn_policy_missed_runs_total p 4", "cairn_volumes_without_policy 3"} {
		if !strings.Contains(got.String(), want+"\n") {
			t.Errorf("no %q in\n%s", want, got.String())
		}
	}
}
