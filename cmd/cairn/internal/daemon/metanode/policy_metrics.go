// This file exports the state of protection policies as metrics.

package metanode

import (
	"math"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
)

func policyMetrics(report *pb.PolicyReport, all []*pb.ProtectionStatus, emit func(prometheus.Metric)) {
	standbyMetrics(report.GetStandbys(), emit)
	if len(report.GetPolicies()) == 0 {
		return
	}
	emit(metrics.Unprotected.Of(float64(report.UnprotectedCount)))
	selected := map[string][]*pb.ProtectionStatus{}
	for _, st := range all {
		if st.Selected {
			selected[st.Record.Policy] = append(selected[st.Record.Policy], st)
		}
	}
	for _, p := range report.Policies {
		emit(metrics.PolicyPaused.Of(metrics.Yes(p.Paused || report.Paused), p.Name))
		countSubjects(p, selected[p.Name], emit)
		pointAges(p, selected[p.Name], emit)
	}
}

func countSubjects(p *pb.ProtectionPolicy, subjects []*pb.ProtectionStatus, emit func(prometheus.Metric)) {
	var overdue, failed, drillOverdue, drillFailed, bad, missed float64
	for _, st := range subjects {
		r := st.Record
		overdue += metrics.Yes(st.SnapshotOverdue || st.BackupOverdue)
		failed += metrics.Yes(r.Run.GetLast().GetFailed() || st.Waiting != "")
		drillOverdue += metrics.Yes(st.DrillOverdue)
		drillFailed += metrics.Yes(r.Drill.GetLast().GetFailed())
		bad += metrics.Yes(r.NeedsFull)
		missed += float64(r.Missed)
	}
	for state, n := range map[string]float64{"selected": float64(len(subjects)), "overdue": overdue, "failed": failed,
		"drill_overdue": drillOverdue, "drill_failed": drillFailed, "bad_backup": bad} {
		emit(metrics.PolicySubjects.Of(n, p.Name, state))
	}
	emit(metrics.PolicyMissed.Of(missed, p.Name))
}

func pointAges(p *pb.ProtectionPolicy, subjects []*pb.ProtectionStatus, emit func(prometheus.Metric)) {
	seen := map[uint64]bool{} // two VMs can share a volume, and a duplicate would fail the whole scrape
	for _, st := range subjects {
		if st.Record.Subject.Metadata {
			emit(metrics.MetaBackupAge.Of(ageSeconds(st.Backup), p.Name))
		}
		for _, v := range st.Volumes {
			if seen[v.Id] {
				continue
			}
			seen[v.Id] = true
			emit(metrics.RecoveryPointAge.Of(ageSeconds(v.Snapshot), p.Name, v.Name, "snapshot"))
			if p.Repository != "" && !slices.Contains(p.Selector.GetWithout(), v.Name) {
				emit(metrics.RecoveryPointAge.Of(ageSeconds(v.Backup), p.Name, v.Name, "backup"))
			}
		}
	}
}

func standbyMetrics(all []*pb.StandbyStatus, emit func(prometheus.Metric)) {
	counts := map[string]float64{}
	for _, st := range all {
		counts[st.State]++
		counts["unprotected"] += metrics.Yes(st.Unprotected)
		if s := st.Standby; !s.Active && st.State != policy.StandbyDeleted {
			emit(metrics.StandbyAge.Of(ageSeconds(st.Point), map[bool]string{false: "volume", true: "vm"}[s.Vm], s.Name, s.Id))
		}
	}
	for state, n := range counts {
		emit(metrics.Standbys.Of(n, state))
	}
}

func ageSeconds(a *pb.PointAge) float64 {
	if a == nil {
		return math.Inf(1)
	}
	return float64(a.AgeMs) / 1000
}
