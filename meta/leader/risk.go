// This file gives package risk the leader's evidence, for health and for repairs.

package leader

import (
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// riskView returns the stores as they are now. Those that placement gives no replicas are full.
func (t *Term) riskView(kv state.KV, now time.Duration) *risk.Cluster {
	c, everywhere := risk.New(t.Hosts(kv, now)), &pb.Volume{}
	for _, s := range c.Stores {
		everywhere.Members = append(everywhere.Members, &pb.Member{Store: []byte(s.ID)})
	}
	for _, s := range t.storeViews(kv, everywhere, now) {
		c.Store(s.ID[:]).Full = !s.takesCopies()
	}
	return c
}

// riskOf assesses a volume's own chunks. Its layouts are nil if they are not counted.
func riskOf(kv state.KV, c *risk.Cluster, v *pb.Volume, unreachable [][]byte) (_ risk.Risk, layouts *pb.Layouts) {
	if sets, exact := state.ReplicaSets(kv, v, func([]byte) bool { return true }); exact {
		layouts = &pb.Layouts{}
		for _, stores := range sets {
			layouts.Sets = append(layouts.Sets, &pb.Layouts_Set{Stores: stores})
		}
	}
	if slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return !c.Store(m.Store).Up }) {
		v = state.Leaving(kv, v)
	}
	return c.Assess(v, layouts, unreachable), layouts
}

// abandoned reports whether another host may stand in for a volume's holder. That fences the holder, so it
// waits for replace_after, unless a rebuild is due sooner, as that of a last replica is.
func (t *Term) abandoned(kv state.KV, v *pb.Volume, now time.Duration) bool {
	if v.HolderSession == "" || v.Maintenance || t.leases.held(v, now) > 0 {
		return false
	}
	silent := t.silentFor(v.HolderHost, now)
	if silent < outageAfter || state.Away(state.HostByName(kv, v.HolderHost)) {
		return false
	}
	due := func(m *pb.Member) bool { return m.Leaving && state.OutageOf(kv, m.Store) != nil }
	return silent >= t.replaceAfter(now) || slices.ContainsFunc(state.Leaving(kv, v).Members, due)
}

// prepareAttach decides whether an attach may take a volume from its holder, or stand in for it.
func (t *Term) prepareAttach(kv state.KV, v *pb.Volume, op *pb.Attach, now time.Duration) {
	if op.StandIn = false; v.GetHolderSession() == "" {
		return
	}
	onlyStandIn := !op.Maintenance && state.AsWritten(v) != v // the lease is not the holder's
	op.Takeover = op.Takeover || onlyStandIn || t.leases.held(v, now) == 0
	if op.Maintenance && !op.Recover && t.abandoned(kv, v, now) {
		op.StandIn, op.AboveEpoch = true, max(op.AboveEpoch, v.Epoch)
	}
}

// repairFacts returns what the choice of repairs depends on, for one heartbeat.
func (t *Term) repairFacts(kv state.KV, now time.Duration) repairFacts {
	view := sync.OnceValue(func() *risk.Cluster { return t.riskView(kv, now) })
	assess := func(v *pb.Volume) risk.Risk { r, _ := riskOf(kv, view(), v, nil); return r }
	down := func(m *pb.Member) bool { return state.OutageOf(kv, m.Store) != nil }
	return repairFacts{
		risk:      assess,
		held:      func(v *pb.Volume) bool { return t.leases.held(v, now) > 0 },
		abandoned: func(v *pb.Volume) bool { return t.abandoned(kv, v, now) },
		up:        func(host string) bool { _, up := t.host(host, now); return up },
		// A session excludes the stores that are down, so a volume is safer without one that can copy nothing.
		moves: func(v *pb.Volume) bool {
			return t.relocations.wanted(v.Id) || v.RestoredUnixNs == 0 && slices.ContainsFunc(v.Members, down) && assess(v).Rebuilds
		},
	}
}

// repair returns what is done about a volume's replicas, given that only a writer can copy them.
func (a *Assessor) repair(kv state.KV, v *pb.Volume, r risk.Risk) pb.VolumeHealth_Repair {
	if r.Repair <= pb.VolumeHealth_NOT_NEEDED || r.Repair >= pb.VolumeHealth_NO_WRITER {
		return r.Repair
	}
	holder, attached := a.hosts[v.HolderHost], v.HolderSession != "" && !v.Maintenance
	orphaned := attached && holder.beat == nil
	switch {
	case v.RestoredUnixNs > 0, attached && !orphaned && !holder.beat.held[v.Id] && a.unserved(v, nil) != "":
		return pb.VolumeHealth_NO_WRITER
	case orphaned && holder.maintenance:
		return pb.VolumeHealth_AFTER_MAINTENANCE
	case orphaned && state.AsWritten(v) == v && !a.term.abandoned(kv, v, a.now):
		return pb.VolumeHealth_SCHEDULED
	}
	return r.Repair
}
