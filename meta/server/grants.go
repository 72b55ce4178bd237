package server

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/fence"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

// grantors asks those who grant hosts their leases, for one term.
type grantors struct {
	s      *Server
	groups [3]*pb.GrantorGroup // voters, witnesses, and the witnesses of before
	hosts  []*pb.HostEpoch
	told   map[string]told // witnesses of before
}

// told is since when a grantor has known the witnesses of a number.
type told struct {
	number uint64
	at     time.Duration
}

var _ leader.Grantors = (*grantors)(nil)

const (
	grantorWait = time.Second            // for answers
	othersWait  = 100 * time.Millisecond // for the others, once most have answered
)

// Silent implements leader.Grantors: it tells all grantors of each other and of what is
// refused, and hears of whom they have heard nothing.
func (g *grantors) Silent(hosts map[string]time.Duration) (out leader.Heard, err error) {
	if err := g.look(); err != nil {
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

// settled reports whether most witnesses of before have known the new ones for longer than
// a lease: so each guard does, or has none.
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

// refused is Refused of one host.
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

// ask asks all members of a group at once. What the answers say is noted one after the
// other; who does not answer says nothing.
func (g *grantors) ask(which int, ask func(ctx context.Context, name string, to pb.GrantorClient) (note func(), err error)) {
	ctx, cancel := context.WithTimeout(g.s.ctx, grantorWait)
	defer cancel()
	var wg sync.WaitGroup
	var mu sync.Mutex
	members, heard := g.groups[which].GetMembers(), 0
	for _, m := range members {
		wg.Go(func() {
			conn, err := g.s.dialTo(m.Addr, m.Name)
			if err != nil {
				return // this node is closing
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

// look reads who the grantors are, and which epochs are over.
func (g *grantors) look() error {
	// What is committed rises from leader to leader. What is applied lags behind it: in a new
	// cluster it can be 0 here, which numbers no group, and guards would never hear of the voters.
	voting := &pb.GrantorGroup{Number: g.s.raft.Load().CommitIndex()} // there is one: this node leads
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
