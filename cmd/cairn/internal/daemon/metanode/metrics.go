package metanode

import (
	"math"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
)

// metaMetrics collects a metadata node's Prometheus metrics and, on the leader, those of the whole
// cluster.
func metaMetrics(m *Node) metrics.Collect {
	return func(emit func(prometheus.Metric)) {
		srv := m.server()
		n, c := srv.NodeInfo(), srv.Counts()
		for f, v := range map[metrics.Family]float64{
			metrics.MetaLeader: metrics.Yes(n.Leader), metrics.MetaTerm: float64(n.Term), metrics.MetaApplied: float64(n.Applied), metrics.MetaLast: float64(n.LastIndex), metrics.MetaVoter: metrics.Yes(n.Role == "voter"),
			metrics.MetaFree: float64(n.FreeBytes), metrics.MetaCommands: float64(c.Commands), metrics.MetaRefused: float64(c.Refused), metrics.MetaQueries: float64(c.Queries),
			metrics.MetaRenewals: float64(c.Renewals), metrics.MetaWatchers: float64(c.Watchers), metrics.MetaAudit: float64(n.AuditHash & (1<<52 - 1)), metrics.MetaAuditAt: float64(n.AuditIndex)} {
			emit(f.Of(v))
		}
		if code, known := m.notifier.Verdict(); known && n.Leader {
			emit(metrics.ClusterStatus.Of(float64(code)))
		}
		k := srv.Census()
		if k == nil {
			return
		}
		for state, v := range map[string]int{"there": k.Volumes, "deleted": k.Deleted, "attached": k.Attached, "degraded": k.Degraded, "last_copy": k.LastCopy, "unserved": k.Unserved} {
			emit(metrics.ClusterVolumes.Of(float64(v), state))
		}
		for _, health := range []string{state.Healthy, state.Degraded, state.Unavailable} {
			emit(metrics.ClusterHealth.Of(float64(k.Health[health]), health))
		}
		for _, state := range leader.VMDoes {
			emit(metrics.ClusterVMs.Of(float64(k.VMs[state]), state))
		}
		emit(metrics.ClusterHosts.Of(float64(k.HostsUp), "up"))
		emit(metrics.ClusterHosts.Of(float64(k.HostsDown), "down"))
		emit(metrics.ClusterHosts.Of(float64(k.HostsAway), "maintenance"))
		emit(metrics.ClusterStores.Of(float64(k.StoresOK), "ok"))
		emit(metrics.ClusterStores.Of(float64(k.StoresBad), "bad"))
		emit(metrics.ClusterUsed.Of(float64(k.UsedBytes)))
		emit(metrics.ClusterCapacity.Of(float64(k.CapacityBytes)))
		emit(metrics.ClusterFill.Of(k.FillBytesPerSecond))
		left := k.SecondsToFull()
		if left < 0 {
			left = math.Inf(1)
		}
		emit(metrics.ClusterToFull.Of(left))
		emit(metrics.ClusterLogical.Of(float64(k.Pool.LogicalBytes)))
		emit(metrics.ClusterPlaced.Of(float64(k.Pool.PlacedBytes)))
		policyMetrics(k.Policies, k.Protections, emit)
	}
}
