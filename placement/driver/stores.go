// This file plans chunk moves between tiers.

package driver

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
)

// Defaults for demoting idle chunks, which the placement policy can override.
const (
	defaultCoolMs      = 3600_000
	defaultCoolPercent = 70
)

func fullness(s leader.StoreView) float64 {
	return float64(s.UsedBytes) / float64(max(s.CapacityBytes, 1))
}

// sample returns the volumes whose chunks this plan examines.
func (p *plan) sample() []leader.VolumeView {
	if p.some == nil && p.pic.Sample != nil {
		p.some = p.pic.Sample()
	}
	return p.some
}

// changeTiers plans the moves between fast and slow stores, for a sample of volumes.
func (p *plan) changeTiers() {
	if !slices.ContainsFunc(p.stores, func(s leader.StoreView) bool { return s.Slow != p.stores[0].Slow }) {
		return
	}
	var labels []string
	for _, v := range p.sample() {
		if !slices.Contains(labels, v.Domain) {
			labels = append(labels, v.Domain)
			p.tiers(v.Domain)
		}
	}
}

// settled returns the movable chunks of the volumes with the given failure-domain label, both as
// the leader's views and in the form that placement uses. The replica on the reader's host is
// marked to be kept.
func (p *plan) settled(label string) (views []leader.ChunkView, chunks []placement.Kept) {
	for _, v := range p.some {
		for _, c := range v.Chunks {
			if v.Domain != label || !c.Settled || p.chunks[key(c)] {
				continue
			}
			k := placement.Kept{Bytes: c.Bytes, Stores: c.Stores, Read: c.Read, Write: c.Write, IdleMs: c.IdleMs}
			if i := slices.Index(c.Hosts, v.Home); i >= 0 {
				k.Keep = c.Stores[i]
			}
			views, chunks = append(views, c), append(chunks, k)
		}
	}
	return views, chunks
}

// plannedStores converts the stores, including the moves planned so far.
func (p *plan) plannedStores(label string) (stores []placement.Store) {
	for i, s := range p.stores {
		stores = append(stores, placement.Store{ID: s.ID, Host: s.Host, Domain: p.domain(i, label), Up: s.Up, CapacityBytes: s.CapacityBytes, UsedBytes: s.UsedBytes, Slow: s.Slow})
	}
	return stores
}

// tiers plans moves between fast and slow stores.
func (p *plan) tiers(label string) {
	t := placement.Tiers{Prices: placement.DefaultPrices, HeatMs: heatMs, CoolMs: cmp.Or(p.pic.Policy.GetCoolMs(), defaultCoolMs), Above: float64(p.pic.Policy.GetCoolPercent()) / 100}
	t.Above = cmp.Or(t.Above, defaultCoolPercent/100.0)
	views, chunks := p.settled(label)
	for _, m := range placement.PlanTiers(p.plannedStores(label), chunks, t, p.bytes) {
		if p.stores[p.at[m.To]].Space.FillWith(views[m.Chunk].Bytes) >= brimming { // it would be moved back
			continue
		}
		p.move(views[m.Chunk], &p.stores[p.at[m.From]], &p.stores[p.at[m.To]], &pb.PlaceMove{Step: string(m.Step), StayBytes: m.Stay, MoveBytes: m.Price, Chunk: &pb.ChunkWish{Why: m.Why}})
	}
}
