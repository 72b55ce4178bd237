// This file assembles the cluster status from the metadata nodes and the hosts.

package clusterops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// membersWait is the timeout for asking the leader about nodes that the client does not know.
const membersWait = 2 * time.Second

// List returns the state of each metadata node.
func (s MetaNodeService) List(ctx context.Context) []health.MetaNode {
	out := []health.MetaNode{}
	nodes := s.Meta.Nodes(ctx)
	if slices.ContainsFunc(nodes, func(n *pb.NodeReply) bool { return n.Leader || n.LeaderAddr != "" }) {
		mctx, cancel := context.WithTimeout(ctx, membersWait)
		defer cancel()
		if all, err := s.Meta.Members(mctx); err == nil { // without a leader, use each node's own report
			nodes = all
		}
	}
	divergedAt := map[string]uint64{}
	for _, n := range nodes {
		for _, m := range n.Members {
			divergedAt[m.Id] = max(divergedAt[m.Id], m.AuditIndex)
		}
	}
	for _, n := range nodes {
		heard := ""
		if n.HeardUnixNs > 0 {
			heard = units.Time(n.HeardUnixNs)
		}
		out = append(out, health.MetaNode{Heard: heard, DivergedAt: divergedAt[n.Id], ClockMs: admin.ClockOffsetMs(n.UnixNs, time.Now()), Program: n.Program, Version: n.Version, ID: cmp.Or(n.Name, n.Id), Name: n.Name, Member: n.Id, Role: n.Role, Addr: n.Addr, State: n.State, Leader: n.Leader, Term: n.Term, Applied: n.Applied,
			StateHash: fmt.Sprintf("%016x", n.StateHash), FreeBytes: n.FreeBytes, Knows: n.Format, Uses: n.FormatInUse, Detail: n.Detail, Dir: n.Dir, WriteMs: n.WriteMs, Tiebreaker: n.Tiebreaker, RunsAsRoot: n.RunsAsRoot, Refused: n.Refused, Work: n.Work, AuditTroubles: n.AuditTroubles,
			BackupUnixNs: n.BackupUnixNs, BackupProblem: n.BackupProblem, MissingFile: n.MissingFile, Retries: n.Retries, Deliveries: n.Deliveries, CertificateUntilUnixNs: n.CertificateUntilUnixNs})
	}
	return out
}

// List returns the hosts as the metadata service knows them, with what their VMs take.
func (s HostService) List(ctx context.Context) ([]health.Host, error) {
	hosts, err := s.HostViews(ctx)
	if err != nil || s.Meta.ForTenant() { // a tenant sees only its own VMs
		return hosts, err
	}
	vms, err := s.VisibleVMs(ctx)
	health.Assign(hosts, vms)
	return hosts, err
}

// rebalancingOff reports whether that is known to be so. It only refines some advice, so it cannot fail.
func (s ClusterService) rebalancingOff(ctx context.Context) bool {
	ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Settings: true})
	return err == nil && ViewPolicy(ans.GetSettings()).Rebalance == "off"
}

// Status collects everything that `cairn status` shows. Slow calls run concurrently, so that it
// returns within 5 seconds whichever machines are down.
func (s ClusterService) Status(ctx context.Context) (*health.Cluster, error) {
	return s.statusFrom(ctx, nil)
}

// addDeleted adds the deleted volumes if a drain may be waiting for them.
func (s ClusterService) addDeleted(ctx context.Context, w *health.Cluster) error {
	if !w.Draining() {
		return nil
	}
	return volumeops.Volumes(s.Session).Each(ctx, volumeops.DeletedVolumes(), func(v *pb.Volume) error {
		w.Deleted = append(w.Deleted, volumeops.ViewVolume(v))
		return nil
	})
}

// addComparePeriod adds the period of the replica comparison if that may be overdue.
func (s ClusterService) addComparePeriod(ctx context.Context, w *health.Cluster, now time.Time) error {
	if !w.ComparedLongAgo(now) {
		return nil
	}
	ans, err := s.AskScheduler(ctx, &pb.PlaceQuestion{Settings: true})
	if err == nil {
		w.ComparePeriod = time.Duration(ViewPolicy(ans.GetSettings()).ComparePeriodMs) * time.Millisecond
	}
	return err
}

// addVMs adds the VMs, with what they take and what is wrong with them.
func (s ClusterService) addVMs(ctx context.Context, w *health.Cluster, vms []*pb.VM, hosts []*pb.HostState, said map[string]*pb.HostStatusReply) {
	w.VMs, w.DownVMs, w.Unguarded = vms, health.DownVMs(vms, said), health.Unguarded(vms, hosts)
	w.Uncounted = health.VMAccounting(vms, said, w.Tenants)
	health.Assign(w.Hosts, vms)
	if len(hosts) > 1 && len(vms) > 0 {
		w.Stranded, _ = Hosts(s.Session).stranded(ctx, "") // a forecast must not hide the present
	}
}

// statusFrom builds the status from the given host reports, or polls the hosts if heard is nil.
func (s ClusterService) statusFrom(ctx context.Context, heard *hostReports) (*health.Cluster, error) {
	w := &health.Cluster{Problems: []string{}, Evidence: []health.Finding{}, Hosts: []health.Host{}, Tenants: []health.Tenant{}, Volumes: []health.Volume{}, Work: []health.Work{}}
	var wg sync.WaitGroup
	defer wg.Wait()
	nodes := make(chan []health.MetaNode, 1)
	wg.Go(func() { nodes <- MetaNodes(s.Session).List(ctx) })
	rep, err := s.Meta.Query(ctx, volumeops.AssessedVolumes())
	if err != nil {
		w.Meta = <-nodes
		w.Find(health.WithoutMetadata(w.Meta, err))
		return w, err
	}
	w.Cluster, w.ClusterID = rep.ClusterId, rep.ClusterUuid
	hrep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}, Trust: 1})
	if err != nil {
		return nil, err
	}
	hosts := hrep.Hosts
	w.Keys = hrep.Trust
	w.Open = hrep.Trust == nil
	w.Witnesses = [][]string{hrep.Witnesses.GetHosts(), hrep.Witnesses.GetBefore()}
	w.Mark, w.Late = hrep.PoolMark, time.Duration(hrep.LateMs)*time.Millisecond
	for _, h := range hosts {
		w.Hosts = append(w.Hosts, health.ViewHost(h))
	}
	if err := s.addDeleted(ctx, w); err != nil {
		return nil, err
	}
	if w.Tenants, err = userops.Tenants(s.Session).List(ctx); err != nil {
		return nil, err
	}
	if w.Protection, err = backupops.Policies(s.Session).ForStatus(ctx); err != nil {
		return nil, err
	}
	if err := s.countLimited(ctx, w); err != nil {
		return nil, err
	}
	if heard == nil {
		if heard, err = Hosts(s.Session).collectReports(ctx, hosts, &pb.HostStatusRequest{}); err != nil {
			return nil, err
		}
	}
	said := heard.mergeInto(w.Hosts)
	w.RebalancingOff = w.Crowded() && s.rebalancingOff(ctx)
	s.addVMs(ctx, w, heard.vms, hosts, said)
	w.Meta = <-nodes
	if !slices.ContainsFunc(w.Meta, func(m health.MetaNode) bool { return m.Leader }) {
		w.Meta = MetaNodes(s.Session).List(ctx) // the first list predates the leader that has since replied
	}
	tasks, err := admin.Tasks(s.Session).Query(ctx, &pb.TaskQuery{})
	if err != nil {
		return nil, err
	}
	w.Tasks, w.TasksPaused = tasks.GetTasks(), tasks.GetTasksPaused()
	w.Work = append(health.WithoutRemovedStores(health.WorkOf(w.Meta), w.Hosts), health.WorkOfTasks(w.Tasks, time.Now())...)
	if hrep.Rebuild != nil {
		w.Work = append(w.Work, health.RebuildTotal(hrep.Rebuild))
	}
	w.Volumes = slices.Grow(w.Volumes, len(rep.Volumes))
	for i, v := range rep.Volumes {
		rep.Volumes[i] = nil // there may be a million volumes: do not keep them in memory twice
		x := volumeops.ViewVolume(v)
		if st := said[v.HolderHost]; st != nil {
			x.Merge(v, st)
		}
		x.NoteBad(v.Id, said)
		w.Volumes = append(w.Volumes, x)
	}
	now := time.Now()
	if err := s.addComparePeriod(ctx, w, now); err != nil {
		return nil, err
	}
	fs := append(health.Findings(w, now), networkFindings(heard)...)
	slices.SortStableFunc(fs, func(a, b health.Finding) int { return health.Rank(b.Severity) - health.Rank(a.Severity) })
	w.Find(fs...)
	return w, nil
}

func networkFindings(heard *hostReports) (fs []health.Finding) {
	for _, p := range heard.network {
		fs = append(fs, health.Finding{Code: "network-path-down", Severity: health.Warning, What: p, Object: "network", Means: "traffic uses the remaining paths; if a host has none left, its replicas go offline",
			Next: "run `cairn net show` for details; a path that recovers is used again automatically"})
	}
	for _, p := range heard.mtus {
		fs = append(fs, health.Finding{Code: "network-mtu", Severity: health.Warning, What: p, Object: "network", Means: "connections fall back to smaller packets; each may pause once",
			Next: "give the hosts and all switch ports between them the same MTU; `cairn net show` lists the paths"})
	}
	for _, p := range heard.losses {
		fs = append(fs, health.Finding{Code: "network-loss", Severity: health.Warning, What: p, Object: "network", Means: "some reads and writes take hundreds of milliseconds",
			Next: "check the error and drop counters of these hosts (`ip -s link`) and of the switch ports between them; replace a faulty cable or transceiver, or relieve an overloaded link"})
	}
	return fs
}

// countLimited counts the objects that the status needs only to compare them with their limits.
func (s ClusterService) countLimited(ctx context.Context, w *health.Cluster) error {
	networks, err := vmops.Networks(s.Session).List(ctx)
	if err != nil {
		return err
	}
	repositories, err := backupops.Repositories(s.Session).List(ctx)
	w.Networks, w.Repositories = len(networks), len(repositories)
	return err
}
