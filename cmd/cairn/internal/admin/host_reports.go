package admin

import (
	"context"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
)

// hostReports holds the status replies of the hosts that were up at one point in time.
type hostReports struct {
	at      time.Time
	replies map[string]*pb.HostStatusReply // by host; nil if the host did not reply
	clocks  map[string]int64               // by host: milliseconds by which its clock is ahead of this machine's

	vms     []*pb.VM // the VM definitions at that time
	network []string // problems of the storage network, except for mtus and losses
	mtus    []string // its MTU mismatches
	losses  []string // its paths that lose packets
}

// pollStatus requests the status of the gateway and the stores of each host that is up.
func (s HostService) pollStatus(ctx context.Context, hosts []*pb.HostState, ask *pb.HostStatusRequest) *hostReports {
	x := &hostReports{at: time.Now(), replies: map[string]*pb.HostStatusReply{}, clocks: map[string]int64{}}
	var mu sync.Mutex // guards x
	var wg sync.WaitGroup
	turns := make(chan struct{}, health.HostsAtOnce)
	for _, h := range hosts {
		if !h.Up {
			continue
		}
		turns <- struct{}{}
		wg.Go(func() {
			defer func() { <-turns }()
			ctx, cancel := context.WithTimeout(ctx, health.HostWait)
			defer cancel()
			rep, err := callPooled(ctx, s.Session, h.Host, pb.HostControlClient.HostStatus, ask)
			if err != nil {
				rep = nil
			}
			off := clockOffsetMs(rep.GetUnixNs(), time.Now())
			mu.Lock()
			defer mu.Unlock()
			x.replies[h.Host.Name], x.clocks[h.Host.Name] = rep, off
		})
	}
	wg.Wait()
	return x
}

// collectReports is pollStatus plus the VM definitions and the network's problems.
func (s HostService) collectReports(ctx context.Context, hosts []*pb.HostState, ask *pb.HostStatusRequest) (*hostReports, error) {
	rep, err := s.Meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}})
	if err != nil {
		return nil, err
	}
	var wg sync.WaitGroup
	var network *Network
	wg.Go(func() { network, err = s.Routing().Show(ctx) })
	x := s.pollStatus(ctx, hosts, ask)
	if wg.Wait(); err != nil {
		return nil, err
	}
	x.vms, x.network, x.mtus, x.losses = rep.Vms, network.failures, network.mtus, network.losses
	return x, nil
}

// mergeInto adds the replies to the views of the hosts that are up, and marks those that did not
// reply. It returns the replies by host.
func (x *hostReports) mergeInto(views []health.Host) map[string]*pb.HostStatusReply {
	out := map[string]*pb.HostStatusReply{}
	for i := range views {
		w := &views[i]
		rep, asked := x.replies[w.Name]
		if w.Silent = w.Up && asked && rep == nil; !w.Up || rep == nil {
			continue
		}
		out[w.Name] = rep
		w.ClockMs, w.Program, w.Answers, w.VMsOpen, w.VMsTrouble = x.clocks[w.Name], rep.Program, true, rep.VmsOpen, rep.VmsTrouble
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
		age = time.Since(last.at)
	}
	w, err = s.statusFrom(ctx, last)
	return w, age, err
}

// recentReports returns the cached host reports, or nil.
func (s ClusterService) recentReports() *hostReports {
	if s.Conns != nil {
		if x := s.Conns.reports.Load(); x != nil && time.Since(x.at) < maxReportAge {
			return x
		}
	}
	return nil
}
