// This file reports a node's network state and turns changes of that state into events.

package agent

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/netplane"
	"github.com/cairnstore/cairn/netplane/bird"
	"github.com/cairnstore/cairn/netplane/internal/kernel"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/netplane/topology"
)

// HostReport is the network state of one host.
type HostReport struct {
	_ struct{} `doc:"a host's view of the storage network"`

	Host    string           `json:"host" doc:"name of the host"`
	Network *Report          `json:"network" doc:"its links and routes; null if cairn does not manage them"`
	Paths   []link.PathState `json:"paths" doc:"its paths to other hosts"`
}

// Report is the network state of a node. Its JSON keys appear in `cairn net show -o json`.
type Report struct {
	_ struct{} `doc:"the routing state of a host"`

	Node     string            `json:"node" doc:"its name in the topology"`
	Protocol topology.Protocol `json:"protocol" doc:"its routing protocol"`
	Links    []Link            `json:"links" doc:"its network interfaces"`
	Sessions []bird.Session    `json:"sessions" doc:"its routing sessions"`
	Routes   []Route           `json:"routes" doc:"its routes"`
	Problems []string          `json:"problems" doc:"one sentence for each problem"`
	BIRD     BIRD              `json:"bird" doc:"its routing daemon"`
}

// BIRD is the state of the routing daemon.
type BIRD struct {
	_ struct{} `doc:"the state of a host's routing daemon"`

	Pid      int    `json:"pid" doc:"process ID; 0 if it is not running"`
	Restarts int    `json:"restarts" doc:"how often it was restarted"`
	Why      string `json:"why" doc:"reason for the last restart"`
}

// Link is a network interface of the storage network.
type Link struct {
	_ struct{} `doc:"a network interface of a host"`

	Name    string   `json:"name" doc:"name"`
	To      string   `json:"to" doc:"the node at the other end"`
	Up      bool     `json:"up" doc:"whether it is enabled"`
	Carrier bool     `json:"carrier" doc:"whether it has a carrier"`
	Addrs   []string `json:"addrs" doc:"its addresses"`
}

// Route is a kernel route of the storage network.
type Route struct {
	_ struct{} `doc:"a route of the storage network"`

	To     string   `json:"to" doc:"the destination"`
	Owner  string   `json:"owner" doc:"who installed it: bird, topology or added"`
	Metric int      `json:"metric" doc:"a lower one is preferred"`
	Hops   []string `json:"hops" doc:"the next hops"`
}

// Event is a change in a node's network.
type Event struct {
	_ struct{} `doc:"a change that a host has seen in the storage network"`

	Seq   uint64    `json:"seq" doc:"sequence number"`
	Time  time.Time `json:"time" doc:"when it happened, in RFC 3339"`
	Node  string    `json:"node" doc:"name of the host"`
	What  string    `json:"what" doc:"what happened"`
	Cause string    `json:"cause" doc:"what caused it"`
}

// maxEvents is the number of events that a node keeps.
const maxEvents = 2000

// causeFor is how long after an event later events are attributed to it.
const causeFor = 15 * time.Second

// journal keeps the most recent events. The zero value is ready to use.
type journal struct {
	mu   sync.Mutex // guards the fields below
	last uint64
	list []Event
	root Event // the last event that was not the effect of another
}

// add records an event. An event without a cause is attributed to the last event that had one.
func (j *journal) add(what, cause string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.last++
	e := Event{Seq: j.last, Time: time.Now(), What: what, Cause: cause}
	switch {
	case cause != "":
		j.root = e
	case time.Since(j.root.Time) < causeFor:
		e.Cause = fmt.Sprintf("#%d: %s", j.root.Seq, j.root.What)
	}
	j.list = append(j.list, e)
	if len(j.list) > maxEvents {
		j.list = slices.Delete(j.list, 0, len(j.list)-maxEvents)
	}
}

// causeless reports whether there is no recent event to attribute new events to.
func (j *journal) causeless() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return time.Since(j.root.Time) >= causeFor
}

// Events returns the events with a sequence number greater than after, oldest first.
func (a *Agent) Events(after uint64) []Event {
	a.events.mu.Lock()
	defer a.events.mu.Unlock()
	i, _ := slices.BinarySearchFunc(a.events.list, after+1, func(e Event, seq uint64) int { return cmp.Compare(e.Seq, seq) })
	out := slices.Clone(a.events.list[i:])
	for i := range out {
		out[i].Node = a.cfg.Node
	}
	return out
}

// Note records an event on behalf of a user of this network.
func (a *Agent) Note(what, cause string) { a.events.add(what, cause) }

// changed records a report of the kernel reconciler as events.
func (a *Agent) changed(rep kernel.Report) {
	for _, p := range rep.Problems {
		a.events.add(p, "observed in the kernel")
	}
	for _, c := range rep.Changes {
		a.events.add(c.String(), "")
	}
	if rep.Err != nil {
		a.events.add(rep.Err.Error(), "rejected by the kernel")
	}
}

// watch turns changes of links, sessions and next hops into events.
func (a *Agent) watch() {
	var old map[string]string
	for {
		select {
		case <-a.quit:
			return
		case <-time.After(watchEvery):
		}
		rep, err := a.Report()
		if err != nil {
			continue // the routing daemon is restarting, which is an event of its own
		}
		now := facts(rep)
		if old == nil { // report the initial routes too, so that a route's last event always gives its state
			rep.Routes = nil
			old = facts(rep)
		}
		a.compare(old, now)
		old = now
	}
}

// facts flattens a report into named values. The names sort so that causes precede their effects.
func facts(r Report) map[string]string {
	out := map[string]string{"0 BIRD": fmt.Sprintf("%d restarts", r.BIRD.Restarts)}
	for _, l := range r.Links {
		state := "up"
		if !l.Up {
			state = "administratively down"
		} else if !l.Carrier {
			state = "without carrier"
		}
		out[fmt.Sprintf("1 link %s to %s", l.Name, l.To)] = state
	}
	for _, s := range r.Sessions {
		out["2 session "+s.Name] = strings.TrimSpace(s.State + " " + s.Info)
	}
	for _, rt := range r.Routes {
		if rt.Owner == "bird" {
			out["3 route to "+rt.To] = strings.Join(rt.Hops, ", ")
		}
	}
	return out
}

func (a *Agent) compare(old, now map[string]string) {
	var names []string
	for n, v := range now {
		if old[n] != v {
			names = append(names, n)
		}
	}
	for n := range old {
		if _, ok := now[n]; !ok {
			names = append(names, n)
		}
	}
	slices.Sort(names)
	for _, n := range names {
		was, is, cause := cmp.Or(old[n], "none"), cmp.Or(now[n], "none"), ""
		if n[0] < '2' {
			cause = "observed in the kernel"
		}
		if _, info, ok := strings.Cut(is, "Error: "); ok {
			cause = info
		}
		if n[0] == '3' && a.events.causeless() {
			cause = "announced by neighbours"
		}
		a.events.add(fmt.Sprintf("%s: %s, was %s", n[2:], is, was), cause)
	}
}

// Report reads the kernel's state and queries the routing daemon. If the daemon does not respond,
// the rest of the report is still filled in.
func (a *Agent) Report() (Report, error) {
	a.mu.Lock()
	top, added := a.top, slices.Clone(a.added)
	a.mu.Unlock()
	rep := Report{Node: a.cfg.Node, Protocol: top.Protocol, Links: []Link{}, Sessions: []bird.Session{}, Routes: []Route{}, Problems: []string{}}
	st, err := a.kernel.State()
	if err != nil {
		return rep, err
	}
	to := map[string]string{}
	for _, c := range top.Cables {
		switch a.cfg.Node {
		case c.Host:
			to[c.HostLink] = c.Spine
		case c.Spine:
			to[c.SpineLink] = c.Host
		}
	}
	for _, l := range st.Links {
		if to[l.Name] == "" {
			continue
		}
		k := Link{Name: l.Name, To: to[l.Name], Up: l.Up, Carrier: l.Carrier, Addrs: []string{}}
		for _, p := range l.Addrs {
			k.Addrs = append(k.Addrs, p.String())
		}
		rep.Links = append(rep.Links, k)
	}
	rep.Routes = routes(st.Routes, added)
	last := a.kernel.Status()
	rep.Problems = append(rep.Problems, last.Problems...)
	if last.Err != nil {
		rep.Problems = append(rep.Problems, last.Err.Error())
	}
	if a.bird == nil {
		return rep, nil
	}
	b, err := a.bird.Status()
	rep.BIRD = BIRD{Pid: b.Pid, Restarts: b.Restarts, Why: b.Why}
	rep.Sessions = append(rep.Sessions, b.Sessions...)
	if err != nil {
		rep.Problems = append(rep.Problems, err.Error())
	}
	return rep, err
}

// routes returns the routes of the storage network, both BIRD's and cairn's.
func routes(have []netplane.Installed, added []netplane.Route) []Route {
	ours := map[netip.Prefix]bool{}
	for _, r := range added {
		ours[r.To] = true
	}
	out := []Route{}
	for _, r := range have {
		v := Route{To: r.To.String(), Metric: r.Metric, Hops: []string{}}
		if r.Refuse {
			v.Hops = append(v.Hops, "refused")
		}
		switch {
		case r.Protocol == netplane.Protocol && ours[r.To]:
			v.Owner = "added"
		case r.Protocol == netplane.Protocol:
			v.Owner = "topology"
		case r.Protocol == bird.KernelProtocol:
			v.Owner = "bird"
		default:
			continue
		}
		for _, h := range r.Hops {
			v.Hops = append(v.Hops, h.String())
		}
		slices.Sort(v.Hops)
		out = append(out, v)
	}
	return merge(out)
}

// merge combines the next hops of each destination, because the kernel lists an IPv6 multipath
// route as several routes.
func merge(rs []Route) []Route {
	slices.SortStableFunc(rs, func(a, b Route) int { return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Metric, b.Metric)) })
	out := rs[:0]
	for _, r := range rs {
		if n := len(out); n > 0 && out[n-1].To == r.To && out[n-1].Metric == r.Metric {
			for _, h := range r.Hops {
				if !slices.Contains(out[n-1].Hops, h) {
					out[n-1].Hops = append(out[n-1].Hops, h)
				}
			}
			continue
		}
		out = append(out, r)
	}
	return out
}
