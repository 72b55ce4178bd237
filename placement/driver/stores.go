// This file plans chunk moves between tiers and from fuller to emptier stores.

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

// Stores are evened out when one is above unevenAbove or below unevenBelow times the mean fill
// level. As hysteresis, the deviation must also exceed both 1/unevenPart of its capacity and
// unevenLeast bytes. Moves go only from above the mean to below it, so no plan undoes another.
const (
	unevenAbove, unevenBelow = 1.10, 0.80
	unevenLeast              = 256 << 20
	unevenPart               = 100
)

func fullness(s leader.StoreView) float64 {
	return float64(s.UsedBytes) / float64(max(s.CapacityBytes, 1))
}

// balanceStores plans the moves that do not depend on VMs, tiering and evening out, for a sample of
// volumes.
func (p *plan) balanceStores() {
	uneven, classes := p.uneven(), slices.ContainsFunc(p.stores, func(s leader.StoreView) bool { return s.Slow != p.stores[0].Slow })
	if p.pic.Sample == nil || !uneven && !classes {
		return
	}
	p.some = p.pic.Sample()
	var labels []string
	for _, v := range p.some {
		if !slices.Contains(labels, v.Domain) {
			labels = append(labels, v.Domain)
		}
	}
	for _, label := range labels {
		if classes {
			p.tiers(label)
		}
		if uneven {
			p.even(label)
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
			k := placement.Kept{Placed: placement.Placed{Bytes: c.Bytes, Stores: c.Stores}, Heat: placement.Heat{Read: c.Read, Write: c.Write}, IdleMs: c.IdleMs}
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
		p.move(views[m.Chunk], &p.stores[p.at[m.From]], &p.stores[p.at[m.To]], &pb.PlaceMove{Step: string(m.Step), StayBytes: m.Stay, MoveBytes: m.Price, Chunk: &pb.ChunkWish{Why: m.Why}})
	}
}

// even plans moves from stores above their tier's mean fill level to stores below it. The replica
// on the reader's host stays, because it would only be moved back.
func (p *plan) even(label string) {
	views, chunks := p.settled(label)
	most := uint64(1)
	var placed []placement.Placed
	for _, c := range chunks {
		placed, most = append(placed, c.Placed), max(most, c.Bytes)
	}
	for _, mv := range placement.Even(p.plannedStores(label), placed, 0, int(p.bytes/most)) {
		if c := views[mv.Chunk]; !p.chunks[key(c)] {
			p.move(c, &p.stores[p.at[mv.From]], &p.stores[p.at[mv.To]], &pb.PlaceMove{Step: stepEven, Chunk: &pb.ChunkWish{Why: "its store is fuller than average, and the target is emptier"}})
		}
	}
}

// uneven reports whether the stores of any tier need to be evened out.
func (p *plan) uneven() bool {
	used, capacity := map[bool]float64{}, map[bool]float64{}
	for _, s := range p.stores {
		used[s.Slow], capacity[s.Slow] = used[s.Slow]+float64(s.UsedBytes), capacity[s.Slow]+float64(s.CapacityBytes)
	}
	for _, s := range p.stores {
		mean := used[s.Slow] / max(capacity[s.Slow], 1)
		off := float64(s.UsedBytes) - mean*float64(s.CapacityBytes)
		least := max(unevenLeast, float64(s.CapacityBytes)/unevenPart)
		if s.Up && (fullness(s) > unevenAbove*mean && off > least || fullness(s) < unevenBelow*mean && off < -least) {
			return true
		}
	}
	return false
}
