package clusterops

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// hostReports is a poll of the hosts, and what else was known at its time.
type hostReports struct {
	*admin.HostPoll

	vms     []*pb.VM // the VM definitions at that time
	network []string // problems of the storage network, except for mtus and losses
	mtus    []string // its MTU mismatches
	losses  []string // its paths that lose packets
}

// collectReports is a poll of the hosts plus the VM definitions and the network's problems.
func (s HostService) collectReports(ctx context.Context, hosts []*pb.HostState, ask *pb.HostStatusRequest) (*hostReports, error) {
	vms, err := s.AllVMs(ctx)
	if err != nil {
		return nil, err
	}
	var wg sync.WaitGroup
	var network *Network
	wg.Go(func() { network, err = Routing(s.Session).Show(ctx) })
	x := &hostReports{HostPoll: s.PollHosts(ctx, hosts, ask)}
	if wg.Wait(); err != nil {
		return nil, err
	}
	x.vms, x.network, x.mtus, x.losses = vms, network.failures, network.mtus, network.losses
	return x, nil
}

// mergeInto adds the replies to the views of the hosts that are up, and marks those that did not
// reply. It returns the replies by host.
func (x *hostReports) mergeInto(views []health.Host) map[string]*pb.HostStatusReply {
	out := map[string]*pb.HostStatusReply{}
	for i := range views {
		w := &views[i]
		rep, asked := x.Replies[w.Name]
		if w.Silent = w.Up && asked && rep == nil; !w.Up || rep == nil {
			continue
		}
		out[w.Name] = rep
		w.ClockMs, w.Program, w.Answers, w.VMsOpen, w.VMsTrouble = x.Clocks[w.Name], rep.Program, true, rep.VmsOpen, rep.VmsTrouble
		w.VMsRefused, w.VMsUnlimited, w.WithoutKVM = rep.VmsRefused, rep.VmsUnlimited, rep.WithoutKvm
		for _, k := range rep.Keys {
			w.KeyTroubles = append(w.KeyTroubles, health.KeyTrouble{Key: k.Name, Why: k.Why, Since: units.Time(k.SinceUnixNs)})
		}
		w.Retries, w.Version, w.AuditTroubles = rep.Retries, rep.Version, rep.AuditTroubles
		w.Fresh(rep)
	}
	return out
}

// With more than manyHosts hosts, the console's overview reuses the reports that were collected for
// its charts, if they are younger than maxReportAge.
const (
	manyHosts    = 32
	maxReportAge = 25 * time.Second
)

// CachedStatus is Status for the console's overview, and may use cached host reports. age is the
// age of the oldest information in the result.
func (s ClusterService) CachedStatus(ctx context.Context) (w *health.Cluster, age time.Duration, err error) {
	last := s.recentReports()
	if last != nil {
		age = time.Since(last.At)
	}
	w, err = s.statusFrom(ctx, last)
	return w, age, err
}

// recentReports returns the cached host reports, or nil.
func (s ClusterService) recentReports() *hostReports {
	if s.Conns != nil {
		if x, _ := s.Conns.Reports.Load().(*hostReports); x != nil && time.Since(x.At) < maxReportAge {
			return x
		}
	}
	return nil
}
