// This file plans moves of hot chunks to the hosts of the VMs and gateways that use them.

package driver

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// relocateHot moves hot chunks to the hosts of VMs that are not moving, if that is the cheapest
// step. Adding a replica never is: a volume's only reader is its writer, and an extra replica costs
// one more transfer per write (TestPriceAddReplicaIsNeverCheaper). The number of replicas is a
// durability decision left to the user (`cairn volume set --replicas`). The chunks of a clone's origins
// have many readers, and stay: each host keeps what it needs of them in its image cache.
func (p *plan) relocateHot() {
	moving := map[string]bool{}
	for _, m := range p.ans.Moves {
		moving[m.Vm] = true
	}
	left := hotVMsMax
	follow := func(vm *pb.VM, host int, name, why string) {
		if moving[vm.Name] || left == 0 || p.bytes == 0 {
			return
		}
		left--
		c := p.caseOf(vm, host, -1)
		c.FreeBytes = math.Inf(1) // bring moves as many chunks as fit
		best := c.Choose(p.dataPrices())
		if best.Step != placement.MoveData {
			return
		}
		stay := placement.StepOf(c.Price(p.dataPrices()), placement.Stay)
		views := p.pic.Chunks(vm)
		spread := spreadOf(views)
		slices.SortStableFunc(best.Chunks, func(a, b int) int { return cmp.Compare(views[b].Read, views[a].Read) })
		for _, i := range best.Chunks {
			more := placement.Gain([]placement.ChunkHeat{c.Chunks[i]})
			p.bring(why, host, views[i], spread, &pb.PlaceMove{Step: string(placement.MoveData), Vm: name, Gain: share(c.Chunks, i) * (1 - more[host]), StayBytes: stay.Total(), MoveBytes: best.Total()})
		}
	}
	p.running(func(vm *pb.VM, host int) {
		follow(vm, host, vm.Name, fmt.Sprintf("used by VM %s on that host", vm.Name))
	})
	for _, c := range p.pic.Clients {
		if host, ok := p.fleet.Number(c.Host); ok && p.pic.Hot(c) {
			follow(c, host, "", "used by a client machine through that host")
		}
	}
}

// dataPrices returns the prices by which hot chunks move.
func (s *scene) dataPrices() placement.Prices {
	if state.Rebalances(s.pic.Policy) {
		return placement.FollowPrices
	}
	return placement.DefaultPrices
}

// share returns a chunk's fraction of its VM's traffic.
func share(chunks []placement.ChunkHeat, i int) float64 {
	all := 0.0
	for _, c := range chunks {
		all += c.Read + c.Write
	}
	if all == 0 {
		return 0
	}
	return (chunks[i].Read + chunks[i].Write) / all
}

// bring plans the move of one hot chunk to its VM's host, onto a fast store if the host has one.
// The replica that it replaces is deleted only after the new one is complete.
func (p *plan) bring(why string, host int, c leader.ChunkView, s spread, m *pb.PlaceMove) {
	h := p.pic.Hosts[host]
	to := p.storeOn(h.Name, c, s)
	movable := c.Settled || len(c.Offline) > 0 && !c.Moving
	if to == nil || state.TakesNothing(h.Host) || !movable || p.bytes < c.Bytes || p.chunks[key(c)] {
		return
	}
	if from := p.replaced(c, h, to.ID, s); from != nil && (from.Slow || !to.Slow) { // a slow replica would delay every write
		m.Chunk = &pb.ChunkWish{Why: why}
		p.move(c, from, to, m)
		s.add(c.Stores, -1)
		s.add(replacing(c.Stores, from.ID, to.ID), 1)
	}
}

// storeOn returns the store of a host that should take a chunk, or nil. That is the one with the most of the
// VM's chunks, unless it is so much fuller than another that they would be evened out.
func (p *plan) storeOn(host string, c leader.ChunkView, s spread) *leader.StoreView {
	fast := slices.ContainsFunc(p.stores, func(st leader.StoreView) bool { return st.Host == host && st.Up && !st.Slow })
	var able []*leader.StoreView
	for i := range p.stores {
		if st := &p.stores[i]; st.Host == host && st.Up && st.Slow != fast && st.Space.FillWith(c.Bytes) <= followUpTo && takesCopy(st, c.Bytes) {
			able = append(able, st)
		}
	}
	if len(able) == 0 {
		return nil
	}
	slices.SortStableFunc(able, func(a, b *leader.StoreView) int {
		return cmp.Compare(a.Space.FillWith(c.Bytes), b.Space.FillWith(c.Bytes))
	})
	best := able[0]
	for _, st := range able {
		if s.stores[st.ID] > s.stores[best.ID] && !uneven(st, able[0]) {
			best = st
		}
	}
	return best
}

// replaced chooses the replica that a new one on a host replaces, or returns nil if the chunk should
// stay. That must be the replica in the host's failure domain, if there is one. Otherwise it is one
// that is offline, as after a failover, or unavailable, or on a crowded store. After that, the choice
// leads to the VM's most common layout, or leaves the store with the fewest of its chunks, or the fullest.
// While a replica is offline, no other moves.
func (p *plan) replaced(c leader.ChunkView, to leader.HostView, target ids.StoreID, s spread) *leader.StoreView {
	replicas := slices.Clone(c.Offline)
	for i, id := range c.Stores {
		replicas = append(replicas, leader.Replica{Store: id, Host: c.Hosts[i]})
	}
	var best *leader.StoreView
	var bestRanks []float64
	bestOffline := false
	for n, r := range replicas {
		host, known := p.fleet.Number(r.Host)
		if !known || r.Host == to.Name { // the replica on that host is about to be resynced
			return nil
		}
		st := &leader.StoreView{ID: r.Store, Host: r.Host}
		if i, inService := p.at[r.Store]; inService {
			st = &p.stores[i]
		} else if !state.Away(p.pic.Hosts[host].Host) {
			return nil // the store is being removed, and the volume's writer moves the replica
		}
		rank, offline := 0.0, n < len(c.Offline)
		switch {
		case state.Label(p.pic.Hosts[host].Host, c.Domain) == state.Label(to.Host, c.Domain):
			rank = 4
		case offline:
			rank = 3
		case !st.Up:
			rank = 2
		case st.Space.FillWithout(0) >= crowded:
			rank = min(fullness(*st), 1)
		}
		ranks := []float64{rank, float64(s.layouts[layoutKey(replacing(c.Stores, st.ID, target))]), -float64(s.stores[st.ID]), fullness(*st)}
		if slices.Compare(ranks, bestRanks) > 0 {
			best, bestRanks, bestOffline = st, ranks, offline
		}
	}
	if len(c.Stores) == 0 || len(c.Offline) > 0 && !bestOffline {
		return nil
	}
	return best
}
