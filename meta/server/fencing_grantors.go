// This file is the leader's client for the grantors of fencing leases: the voters and the
// witnesses.

package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// grantors implements leader.Grantors for one term.
type grantors struct {
	s      *Server
	groups [3]*pb.GrantorGroup // voters, witnesses, and previous witnesses
	hosts  []*pb.HostEpoch
	told   map[string]told // by previous witness
}

// told records since when a grantor has known a version of the witness list.
type told struct {
	number uint64
	at     time.Duration
}

var _ leader.Grantors = (*grantors)(nil)

const (
	grantorWait = time.Second            // timeout for replies
	othersWait  = 100 * time.Millisecond // grace period for the rest once a majority has replied
)

// Silent implements leader.Grantors. It sends every grantor the grantor groups and the lost epochs,
// and collects how long each has not heard from each host.
func (g *grantors) Silent(hosts map[string]time.Duration) (out leader.Heard, err error) {
	if err := g.refresh(); err != nil {
		return out, err
	}
	out.Ahead = map[string]uint64{}
	req := &pb.HeardRequest{Voters: g.groups[0], Witnesses: g.groups[1], Hosts: g.hosts}
	for host, d := range hosts {
		req.Silent = append(req.Silent, &pb.SilentHost{Host: host, Ms: d.Milliseconds()})
	}
	said := [len(g.groups)]map[string]map[string]time.Duration{} // by host and grantor
	var wg sync.WaitGroup
	var ahead sync.Mutex // guards out.Ahead
	for which := range g.groups {
		said[which] = map[string]map[string]time.Duration{}
		wg.Go(func() {
			g.ask(which, func(ctx context.Context, name string, to pb.GrantorClient) (func(), error) {
				rep, err := to.Heard(ctx, req)
				return func() {
					for _, h := range rep.GetSilent() {
						if said[which][h.Host] == nil {
							said[which][h.Host] = map[string]time.Duration{}
						}
						said[which][h.Host][name] = time.Duration(h.Ms) * time.Millisecond
					}
					for _, h := range rep.GetAhead() {
						ahead.Lock()
						out.Ahead[h.Host] = max(out.Ahead[h.Host], h.Epoch)
						ahead.Unlock()
					}
					if n := g.groups[1].Number; which == 2 && g.told[name].number != n {
						g.told[name] = told{n, linux.SinceBoot()}
					}
				}, err
			})
		})
	}
	wg.Wait()
	out.Silent, out.Settled = map[string]time.Duration{}, g.settled()
	for host, by := range said[0] {
		out.Silent[host] = groupOf(g.groups[0]).Silence(by)
	}
	return out, nil
}

// settled reports whether a majority of the previous witnesses has known the new ones for longer
// than a lease. Every fencing agent then either knows them too or has no lease.
func (g *grantors) settled() bool {
	known := map[string]time.Duration{}
	for name, t := range g.told {
		if t.number == g.groups[1].Number {
			known[name] = linux.SinceBoot() - t.at
		}
	}
	return groupOf(g.groups[2]).Silence(known) >= fence.Over
}

// Refused implements leader.Grantors.
func (g *grantors) Refused(epochs map[string]uint64) map[string]bool {
	over := map[string]bool{}
	var wg sync.WaitGroup
	var mu sync.Mutex
	for host, epoch := range epochs {
		wg.Go(func() {
			if g.refused(host, epoch) {
				mu.Lock()
				defer mu.Unlock()
				over[host] = true
			}
		})
	}
	wg.Wait()
	return over
}

// refused is Refused for one host.
func (g *grantors) refused(host string, epoch uint64) bool {
	said := map[string]fence.Refusal{}
	var all []fence.Group
	for which, group := range g.groups {
		all = append(all, groupOf(group))
		g.ask(which, func(ctx context.Context, name string, to pb.GrantorClient) (func(), error) {
			rep, err := to.Refuse(ctx, &pb.RefuseHost{Host: host, Epoch: epoch})
			at := linux.SinceBoot()
			return func() {
				said[name] = fence.Refusal{Ago: time.Duration(rep.GetGrantedMs()) * time.Millisecond, At: at}
			}, err
		})
	}
	return fence.Ended(all, said, linux.SinceBoot())
}

func groupOf(g *pb.GrantorGroup) (out fence.Group) {
	out.Number = g.GetNumber()
	for _, m := range g.GetMembers() {
		out.Members = append(out.Members, m.Name)
	}
	return out
}

// ask calls all members of a group concurrently. It runs the note functions of the replies one at a
// time, and ignores members that do not respond.
func (g *grantors) ask(which int, ask func(ctx context.Context, name string, to pb.GrantorClient) (note func(), err error)) {
	ctx, cancel := context.WithTimeout(g.s.ctx, grantorWait)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	ctx = metadata.NewOutgoingContext(ctx, restores.Header(g.s.lineage.Load().proto(), true))
	members, heard := g.groups[which].GetMembers(), 0
	for _, m := range members {
		wg.Go(func() {
			conn, err := g.s.dialTo(m.Addr, m.Name)
			if err != nil {
				return // this node is shutting down
			}
			if note, err := ask(ctx, m.Name, pb.NewGrantorClient(conn)); err == nil {
				mu.Lock()
				defer mu.Unlock()
				note()
				if heard++; heard == fence.Majority(len(members)) {
					time.AfterFunc(othersWait, cancel)
				}
			}
		})
	}
	wg.Wait()
}

// refresh reloads the grantor groups and the hosts' epochs.
func (g *grantors) refresh() error {
	// Number the group by the commit index, which rises from leader to leader. The applied index
	// lags behind it and can be 0 in a new cluster. 0 is not a valid group number, so fencing
	// agents would never learn of the voters.
	voting := &pb.GrantorGroup{Number: g.s.raft.Load().CommitIndex()} // not nil, because this node leads
	for _, p := range g.s.peersOf(voters(g.s.servers())) {
		voting.Members = append(voting.Members, &pb.GrantorRef{Name: keyring.AnyMeta + nameOf(p.ID), Addr: p.APIAddr})
	}
	if !slices.EqualFunc(voting.Members, g.groups[0].GetMembers(), same) && voting.Number > g.groups[0].GetNumber() {
		g.groups[0] = voting
	}
	return g.s.fsm.read(func(kv state.KV) {
		g.hosts = nil
		addrs := map[string]string{}
		for _, h := range state.Hosts(kv) {
			if h.Guard != "" {
				g.hosts = append(g.hosts, &pb.HostEpoch{Host: h.Name, Epoch: h.Epoch, Lost: h.Lost})
				addrs[h.Name] = h.Guard
			}
		}
		w := state.Witnesses(kv)
		for i, hosts := range [][]string{w.Hosts, w.Before} {
			// Read after the state, so that it covers the entry that changed an address.
			group := &pb.GrantorGroup{Number: w.Number, Revision: g.s.raft.Load().CommitIndex()}
			for _, name := range hosts {
				group.Members = append(group.Members, &pb.GrantorRef{Name: keyring.HostName(name), Addr: addrs[name]})
			}
			if old := g.groups[1+i]; old == nil || old.Number != group.Number || !slices.EqualFunc(group.Members, old.Members, same) {
				g.groups[1+i] = group
			}
		}
	})
}

func same(a, b *pb.GrantorRef) bool { return a.Name == b.Name && a.Addr == b.Addr }
