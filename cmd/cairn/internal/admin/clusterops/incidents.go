// This file groups events into incidents, one for each host outage.

package clusterops

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/proto/pb"
)

// Incident is a period in which a host was down, with the cluster's automatic reactions in
// chronological order.
type Incident struct {
	_ struct{} `doc:"an outage of a host"`

	Host   string  `json:"host" doc:"name of the host"`
	Began  string  `json:"began" doc:"when it began, in RFC 3339"`
	Ended  string  `json:"ended,omitempty" doc:"when it ended; absent while it lasts"`
	TookMs int64   `json:"tookMs" doc:"duration, or the time so far if it has not ended"`
	Events []Event `json:"events" doc:"the events that followed it"`
}

// Daemons react a few seconds before a host is declared down, and recovery continues after it
// returns. Events within these margins belong to the incident too.
const (
	incidentLead = 15 * time.Second
	incidentTail = 2 * time.Minute
)

// Incidents derives the incidents from the event log, newest first.
func (s ClusterService) Incidents(ctx context.Context) ([]Incident, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	machines := map[string]bool{leader.Name: true}
	for _, h := range hosts {
		machines[h.Host.Name] = true
	}
	all, err := s.AllEvents(ctx, 0)
	if err != nil {
		return nil, err
	}
	for _, e := range s.netEvents(ctx, hosts) {
		machines[e.Who] = true
		all = append(all, e)
	}
	slices.SortStableFunc(all, func(a, b *pb.Event) int { return cmp.Compare(a.TimeUnixNs, b.TimeUnixNs) })
	return incidents(all, machines, time.Now()), nil
}

// netEvents returns the network events of the reachable hosts, such as link failures and path
// failovers.
func (s ClusterService) netEvents(ctx context.Context, hosts []*pb.HostState) (out []*pb.Event) {
	of := make([][]agent.Event, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		if h.Up {
			wg.Go(func() {
				_ = Routing(s.Session).Query(ctx, h.Host, &of[i], pb.HostControlClient.NetEvents, &pb.NetRequest{}) // on failure its events are missing; the host is reported as down elsewhere
			})
		}
	}
	wg.Wait()
	for _, e := range slices.Concat(of...) {
		what := e.What
		if e.Cause != "" {
			what += ", because: " + e.Cause
		}
		out = append(out, &pb.Event{TimeUnixNs: e.Time.UnixNano(), Who: e.Node, What: what})
	}
	return out
}

func incidents(all []*pb.Event, machines map[string]bool, now time.Time) []Incident {
	out, open := []Incident{}, map[string]int{} // by host: index of its ongoing incident
	began, ended := []int64{}, []int64{}
	for _, e := range all {
		switch n := e.GetNoticed().GetWhat().(type) {
		case *pb.Noticed_SilentHost:
			open[n.SilentHost] = len(out)
			out = append(out, Incident{Host: n.SilentHost, Began: units.Time(e.TimeUnixNs), Events: []Event{}})
			began, ended = append(began, e.TimeUnixNs), append(ended, 0)
		case *pb.Noticed_BackHost:
			if i, is := open[n.BackHost]; is {
				out[i].Ended, ended[i] = units.Time(e.TimeUnixNs), e.TimeUnixNs
				delete(open, n.BackHost)
			}
		}
	}
	for i := range out {
		until := now.UnixNano()
		if ended[i] > 0 {
			until = ended[i]
		}
		out[i].TookMs = (until - began[i]) / int64(time.Millisecond)
		for _, e := range all {
			if machines[e.Who] && e.ForUser == "" && e.TimeUnixNs >= began[i]-int64(incidentLead) && e.TimeUnixNs <= until+int64(incidentTail) {
				out[i].Events = append(out[i].Events, ViewEvent(e))
			}
		}
	}
	slices.Reverse(out)
	return out
}
