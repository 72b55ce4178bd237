// This file plans replica moves between fast and slow stores.

package placement

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
)

// Steps between fast and slow stores.
const (
	Cool Step = "cool" // demote a replica of an idle chunk from a fast store that is filling up
	Warm Step = "warm" // promote a replica that is in use to a fast store
)

// Placed is a chunk with the stores that hold its replicas.
type Placed struct {
	Bytes  uint64
	Stores []ids.StoreID
	Keep   ids.StoreID // a replica that must not move, because its reader is on that host
}

// Kept describes a chunk for tiering. The replica named by Keep serves the reads, and all replicas
// receive the writes.
type Kept struct {
	Placed
	Heat
	IdleMs int64 // time since the last use; -1: unknown
}

// Tiers holds the parameters for moves between fast and slow stores.
type Tiers struct {
	Prices
	HeatMs int64   // as in Case
	CoolMs int64   // idle time after which a chunk may be demoted; negative: never
	Above  float64 // only fast stores fuller than this demote chunks; 0 < Above < 1
}

// ChunkMove moves one replica of a chunk to another store.
type ChunkMove struct {
	Chunk    int
	From, To ids.StoreID
}

// TierMove is the move of a replica to a store of the other tier.
type TierMove struct {
	ChunkMove
	Step Step
	// Stay is the bytes that the slow store would read and write for the replica until the horizon
	// if it stayed. Price is the bytes that the move transfers.
	Stay, Price float64
	Why         string
}

// PlanTiers plans moves of at most bytesMax in total. It first promotes the replicas whose traffic
// repays the move, and then demotes the longest-idle replicas from fast stores that are too full. A
// replica stays on its host if possible, a chunk's replicas stay in distinct failure domains, and
// each chunk moves at most once.
//
// Replicas do not oscillate. A promoted replica is demoted only after CoolMs without any use. A
// demoted replica is promoted only if its traffic until the horizon exceeds its size plus the
// minimum saving, which is more than twice the traffic with which it could have been demoted.
func PlanTiers(stores []Store, chunks []Kept, t Tiers, bytesMax uint64) []TierMove {
	p := &tiering{Tiers: t, chunks: chunks, at: map[ids.StoreID]*Store{}, left: bytesMax, moved: make([]bool, len(chunks))}
	p.stores = slices.Clone(stores)
	for i := range p.stores {
		s := &p.stores[i]
		s.Domain = cmp.Or(s.Domain, s.Host)
		p.at[s.ID] = s
	}
	if mixed(p.stores) {
		p.warm()
		p.cool()
	}
	return p.moves
}

// tiering is the state of a plan under construction.
type tiering struct {
	Tiers
	chunks []Kept
	stores []Store // usage includes the moves planned so far
	at     map[ids.StoreID]*Store
	left   uint64
	moved  []bool // by chunk
	moves  []TierMove
}

// tierCandidate is a replica that may move.
type tierCandidate struct {
	chunk   int
	from    *Store
	traffic float64 // bytes until the horizon
}

// traffic returns the bytes that a replica's store reads and writes for it until the horizon.
func (p *tiering) traffic(c *Kept, at ids.StoreID) float64 {
	bytes := c.Write
	if at == c.Keep || !slices.Contains(c.Stores, c.Keep) {
		bytes += c.Read
	}
	return bytes * float64(p.HorizonMs) / float64(max(p.HeatMs, 1))
}

// candidates lists the replicas on slow, or on fast, stores that satisfy want.
func (p *tiering) candidates(slow bool, want func(c *Kept, traffic float64) bool) (out []tierCandidate) {
	for i := range p.chunks {
		c := &p.chunks[i]
		for _, id := range c.Stores {
			if s := p.at[id]; s != nil && s.Up && s.Slow == slow {
				if traffic := p.traffic(c, id); want(c, traffic) {
					out = append(out, tierCandidate{i, s, traffic})
				}
			}
		}
	}
	return out
}

// pays reports whether a replica on a slow store has enough traffic to repay its promotion.
func (p *tiering) pays(c *Kept, traffic float64) bool {
	saved := traffic - float64(c.Bytes)
	return saved >= p.MinBytes && saved >= p.Hysteresis*traffic
}

// roof returns the fill level up to which promotions may fill a fast store. Half of the space
// beyond Above is kept for new chunks.
func (p *tiering) roof() float64 { return (1 + p.Above) / 2 }

func (p *tiering) warm() {
	list := p.candidates(true, func(c *Kept, traffic float64) bool {
		return c.IdleMs >= 0 && (p.CoolMs < 0 || c.IdleMs < p.CoolMs) && p.pays(c, traffic)
	})
	slices.SortStableFunc(list, func(a, b tierCandidate) int { return cmp.Compare(b.traffic, a.traffic) })
	for _, x := range list {
		read := p.chunks[x.chunk].Keep == x.from.ID
		if to := p.target(x, p.roof(), read); to != nil {
			p.move(x, to, Warm, fmt.Sprintf("active on a slow store: %s of traffic expected in the next %v", ids.FormatSize(uint64(x.traffic)), time.Duration(p.HorizonMs)*time.Millisecond))
		}
	}
}

func (p *tiering) cool() {
	if p.CoolMs < 0 {
		return
	}
	list := p.candidates(false, func(c *Kept, traffic float64) bool { return c.IdleMs >= p.CoolMs && traffic <= float64(c.Bytes)/2 })
	slices.SortStableFunc(list, func(a, b tierCandidate) int {
		return cmp.Or(cmp.Compare(p.chunks[b.chunk].IdleMs, p.chunks[a.chunk].IdleMs), cmp.Compare(a.traffic, b.traffic))
	})
	for _, x := range list {
		if fillOf(*x.from) <= p.Above {
			continue
		}
		if to := p.target(x, brimAt, false); to != nil {
			idle := time.Duration(p.chunks[x.chunk].IdleMs) * time.Millisecond
			p.move(x, to, Cool, fmt.Sprintf("unused for %v, and its fast store is %.0f %% full", idle.Truncate(time.Second), 100*fillOf(*x.from)))
		}
	}
}

// target returns the emptiest suitable store of the other tier for a replica. It prefers the
// replica's own host. Unless stays is set, it falls back to any store that keeps the chunk's
// failure domains distinct.
func (p *tiering) target(x tierCandidate, roof float64, stays bool) (best *Store) {
	c := &p.chunks[x.chunk]
	if p.moved[x.chunk] || c.Bytes > p.left {
		return nil
	}
	for i := range p.stores {
		s := &p.stores[i]
		home := s.Host == x.from.Host
		switch {
		case !s.Up || s.Slow == x.from.Slow || stays && !home || float64(s.UsedBytes+c.Bytes) > roof*float64(s.CapacityBytes):
			continue
		case p.shares(c, x.from, s):
			continue
		case best == nil, home && best.Host != x.from.Host, home == (best.Host == x.from.Host) && fillOf(*s) < fillOf(*best):
			best = s
		}
	}
	return best
}

// shares reports whether a store is, or might be, in the failure domain of another replica.
func (p *tiering) shares(c *Kept, from, to *Store) bool {
	return slices.ContainsFunc(c.Stores, func(id ids.StoreID) bool {
		s := p.at[id]
		return id != from.ID && (s == nil || s.Domain == to.Domain)
	})
}

func (p *tiering) move(x tierCandidate, to *Store, step Step, why string) {
	bytes := p.chunks[x.chunk].Bytes
	m := TierMove{ChunkMove: ChunkMove{x.chunk, x.from.ID, to.ID}, Step: step, Price: float64(bytes), Why: why}
	if step == Warm {
		m.Stay = x.traffic
	}
	x.from.UsedBytes -= min(x.from.UsedBytes, bytes)
	to.UsedBytes += bytes
	p.left -= bytes
	p.moved[x.chunk] = true
	p.moves = append(p.moves, m)
}
