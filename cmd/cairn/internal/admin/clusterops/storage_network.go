// This file inspects and diagnoses the storage network, and manages static routes.

package clusterops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// Network is the output of `cairn net show -o json`.
type Network struct {
	_ struct{} `doc:"the storage network"`

	Problems []string           `json:"problems" doc:"one sentence for each problem"`
	Hosts    []agent.HostReport `json:"hosts" doc:"each host's report"`
	Silent   []string           `json:"silent" doc:"hosts that did not reply"`
	Reach    []reachView        `json:"reach" doc:"the paths between hosts"`

	Names map[string]string `json:"-"` // host by data address

	maintenance            map[string]bool // hosts to which no path is expected to work
	failures, mtus, losses []string        // the parts of Problems
}

// reachView is one path from one host to another.
type reachView struct {
	_ struct{} `doc:"a path from one host to another"`

	From   string  `json:"from" doc:"the reporting host"`
	To     string  `json:"to" doc:"the other host"`
	Path   string  `json:"path" doc:"stable, or the name of a spine"`
	Alive  bool    `json:"alive" doc:"whether it carries traffic"`
	RTTus  float64 `json:"rttUs" doc:"round-trip time"`
	Packet int     `json:"packetBytes" doc:"size of the largest packet that passes; 0 if it is unknown"`
	Conns  int     `json:"connections" doc:"number of open connections"`
}

// Reports returns the network reports of the named hosts, or of all hosts. An unreachable host is
// omitted, or is an error if it was named.
func (s RoutingService) Reports(ctx context.Context, only []string) ([]agent.HostReport, error) {
	w, err := s.Show(ctx)
	if err != nil {
		return nil, err
	}
	var out []agent.HostReport
	for _, r := range w.Hosts {
		if len(only) == 0 || slices.Contains(only, r.Host) {
			out = append(out, r)
		}
	}
	for _, n := range only {
		if !slices.ContainsFunc(out, func(r agent.HostReport) bool { return r.Host == n }) {
			return nil, status.Errorf(status.Unavailable, "host %q is unreachable or does not exist: `cairn host ls` lists the hosts", n)
		}
	}
	return out, nil
}

// Show collects and diagnoses the network reports of all hosts.
func (s RoutingService) Show(ctx context.Context) (*Network, error) {
	hosts, err := s.Meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	w := &Network{Problems: []string{}, Hosts: []agent.HostReport{}, Silent: []string{}, Reach: []reachView{}, Names: map[string]string{}, maintenance: map[string]bool{}}
	reports, errs := make([]*agent.HostReport, len(hosts)), make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		w.Names[h.Host.DataAddr], w.maintenance[h.Host.Name] = h.Host.Name, state.Away(h.Host)
		wg.Go(func() {
			r := &agent.HostReport{}
			if errs[i] = s.Query(ctx, h.Host, r, pb.HostControlClient.NetReport, &pb.NetRequest{}); errs[i] == nil {
				reports[i] = r
			}
		})
	}
	wg.Wait()
	if s.Meta.ForTenant() && len(errs) > 0 { // the hosts are not silent: they refuse
		return nil, cmp.Or(errs...)
	}
	for i, r := range reports {
		if r == nil {
			w.Silent = append(w.Silent, hosts[i].Host.Name)
		} else {
			w.Hosts = append(w.Hosts, *r)
		}
	}
	slices.SortFunc(w.Hosts, func(a, b agent.HostReport) int { return cmp.Compare(a.Host, b.Host) })
	w.Diagnose()
	return w, nil
}

// Diagnose derives Reach and Problems from the hosts' reports.
func (w *Network) Diagnose() {
	var sights []netplane.Sight
	var cuts []netplane.Cut
	for _, r := range w.Hosts {
		routed := map[string]bool{}
		if r.Network != nil {
			for _, l := range r.Network.Links {
				switch {
				case !l.Up:
					cuts = append(cuts, netplane.Cut{Host: r.Host, Spine: l.To, Link: l.Name, Why: "switched off"})
				case !l.Carrier:
					cuts = append(cuts, netplane.Cut{Host: r.Host, Spine: l.To, Link: l.Name, Why: "without carrier"})
				}
			}
			for _, x := range r.Network.Sessions {
				for _, l := range r.Network.Links {
					if x.Info == "Established" && strings.HasPrefix(x.Name, "to_"+strings.ReplaceAll(l.To, "-", "_")+"_") {
						routed[l.To] = true
					}
				}
			}
			for _, p := range r.Network.Problems {
				if !reason.LinkIsDown(p) { // that is reported as a cut
					w.Problems = append(w.Problems, fmt.Sprintf("network of host %s: %s", r.Host, p))
				}
			}
		}
		for _, p := range r.Paths {
			to := w.Names[p.Peer]
			if to == "" || to == r.Host {
				continue
			}
			w.Reach = append(w.Reach, reachView{From: r.Host, To: to, Path: p.Name, Alive: p.Alive, RTTus: float64(p.RTT.Microseconds()), Packet: p.Packet, Conns: p.Conns})
			if p.Name != "stable" && !w.maintenance[to] {
				sights = append(sights, netplane.Sight{From: r.Host, To: to, Spine: p.Name, Alive: p.Alive, Routed: routed[p.Name]})
			}
		}
	}
	slices.SortFunc(w.Reach, func(a, b reachView) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To), cmp.Compare(Bit(b.Path == "stable"), Bit(a.Path == "stable")), cmp.Compare(a.Path, b.Path))
	})
	w.failures, w.mtus = append(w.Problems, netplane.Diagnose(sights, cuts)...), w.mtuMismatches()
	w.losses = w.packetLosses()
	w.Problems = append(slices.Clip(w.failures), slices.Concat(w.mtus, w.losses)...)
}

// Bit returns 1 for true and 0 for false.
func Bit(b bool) int {
	if b {
		return 1
	}
	return 0
}

// netWait is the timeout of a network query to one host.
const netWait = 2 * time.Second

// Query makes a network call to one host and decodes the JSON reply.
func (s RoutingService) Query(ctx context.Context, h *pb.Host, into any, call metaclient.HostCall[*pb.NetRequest, *pb.NetReply], q *pb.NetRequest) error {
	ctx, cancel := context.WithTimeout(ctx, netWait)
	defer cancel()
	r, err := admin.CallPooled(ctx, s.Session, h, call, q)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(r.Json, into); err != nil {
		return status.Errorf(status.Corrupt, "host %s returned invalid JSON: %w", h.Name, err)
	}
	return nil
}

// AddRoute describes a static route.
type AddRoute struct {
	request.Creates

	Host  string `json:"-" path:"name" doc:"name"`
	Route string `json:"route" sample:"10.255.0.9 via 10.101.1.0 dev s1" doc:"the route as ip-route(8) writes it: DESTINATION [via ADDRESS] dev LINK [nexthop …]"`
}

// AddRoute adds a persistent static route on a host, or replaces the route to that destination.
func (s RoutingService) AddRoute(ctx context.Context, r AddRoute) error {
	if s.IfNotExists() {
		return s.ensureRoute(ctx, r.Host, r.Route, func() error { return s.AddRoute(ctx, r) })
	}
	return metaclient.TellHost(ctx, s.Meta, r.Host, pb.HostControlClient.AddRoute, &pb.RouteRequest{Route: r.Route})
}

// RemoveRoute names the static route to remove.
type RemoveRoute struct {
	request.Removes

	Host string `json:"-" path:"name" doc:"name"`
	To   string `json:"-" query:"to" typical:"true" sample:"10.255.0.9" doc:"destination of the route; required"`
}

// RemoveRoute removes a host's static route to a destination.
func (s RoutingService) RemoveRoute(ctx context.Context, r RemoveRoute) error {
	rep, err := metaclient.OnHost(ctx, s.Meta, r.Host, pb.HostControlClient.RemoveRoute, &pb.RouteRequest{Route: r.To})
	if status.Kind(rep.GetStatus()) == status.NotFound && s.IfExists() {
		s.NoteUnchanged()
		return nil
	}
	return err
}

func (s RoutingService) ensureRoute(ctx context.Context, host, route string, add func() error) error {
	want, err := agent.ParseRoute([]string{route})
	if err != nil {
		return err
	}
	what := fmt.Sprintf("the route to %s on host %s", want.To, host)
	return admin.EnsureDone(s.Session, what, func() error {
		reports, err := s.Reports(ctx, []string{host})
		if err != nil || reports[0].Network == nil {
			return cmp.Or(err, admin.ErrAbsent)
		}
		has, err := admin.FirstThat(reports[0].Network.Routes, nil, func(r agent.Route) bool { return r.Owner == "added" && r.To == want.To.String() })
		var hops []string
		for _, hop := range want.Hops {
			hops = append(hops, hop.String())
		}
		var d admin.Differences
		d.Compare("list of next hops", slices.Sorted(slices.Values(has.Hops)), slices.Sorted(slices.Values(hops)))
		return cmp.Or(err, d.Err(what))
	}, add)
}
