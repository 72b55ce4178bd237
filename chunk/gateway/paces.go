// This file applies the cluster's rebuild rates. The volumes that copy from or to a store share its
// rates equally. The last heartbeat says how many do so on other hosts.

package gateway

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// The rates of a store until a metadata leader has named others, in bytes per second. They apply
	// during an upgrade, when nobody can lower them.
	initialMinRate, initialMaxRate = 16 << 20, 256 << 20
	// shareKept is how long a volume keeps its share of a store without using it.
	shareKept = time.Second
)

// paces holds the cluster's settings for the background work of all volumes on this host.
type paces struct {
	comparePeriod atomic.Int64

	mu          sync.Mutex // guards the fields below, and those of each volumePaces
	least, most float64    // bytes per second and store
	here        map[ids.StoreID]int
	elsewhere   map[ids.StoreID]int
	copying     map[*volumePaces]bool // those with shares
}

func newPaces() *paces {
	return &paces{least: initialMinRate, most: initialMaxRate, here: map[ids.StoreID]int{}, copying: map[*volumePaces]bool{}}
}

// volumePaces implements volume.Paces.
type volumePaces struct {
	*paces
	shares map[ids.StoreID]*storeShare
}

// storeShare is one volume's use of one store.
type storeShare struct {
	free     time.Duration // when the copies so far are paid for
	asked    time.Duration
	receives time.Duration // until when it counts as a target
}

func (p *paces) users(store ids.StoreID) float64 { return float64(p.here[store] + p.elsewhere[store]) }

func (v *volumePaces) share(store ids.StoreID) *storeShare {
	if !v.copying[v] {
		v.copying[v], v.shares = true, map[ids.StoreID]*storeShare{}
	}
	if v.shares[store] == nil {
		v.shares[store] = &storeShare{}
		v.here[store]++
	}
	return v.shares[store]
}

func (v *volumePaces) MayCopy(now time.Duration, from, to ids.StoreID) (minimum int64, ok bool) {
	v.mu.Lock()
	defer v.mu.Unlock()
	source, target := v.share(from), v.share(to)
	source.asked, target.asked, target.receives = now, now, now+shareKept
	for id, s := range v.shares {
		if now < s.receives {
			minimum += int64(v.least / v.users(id))
		}
	}
	return minimum, now >= max(source.free, target.free)
}

func (v *volumePaces) Copied(now time.Duration, store ids.StoreID, bytes int) {
	v.mu.Lock()
	defer v.mu.Unlock()
	s := v.share(store)
	s.free = max(s.free, now-2*tickEvery) + time.Duration(float64(bytes)*v.users(store)/v.most*float64(time.Second))
}

func (v *volumePaces) ComparePeriod() time.Duration { return time.Duration(v.comparePeriod.Load()) }

// copies releases the unused shares, and counts the others.
func (p *paces) copies(now time.Duration) (out []*pb.StoreCopies) {
	p.mu.Lock()
	defer p.mu.Unlock()
	clear(p.here)
	for v := range p.copying {
		maps.DeleteFunc(v.shares, func(_ ids.StoreID, s *storeShare) bool { return now >= max(s.asked+shareKept, s.free) })
		for id := range v.shares {
			p.here[id]++
		}
		if len(v.shares) == 0 {
			delete(p.copying, v)
		}
	}
	for id, n := range p.here {
		out = append(out, &pb.StoreCopies{Store: id[:], Volumes: uint32(n)})
	}
	return out
}

// set applies the reply to a heartbeat.
func (p *paces) set(to *pb.Paces) {
	p.comparePeriod.Store(to.GetComparePeriodMs() * int64(time.Millisecond))
	p.mu.Lock()
	defer p.mu.Unlock()
	p.elsewhere = map[ids.StoreID]int{}
	for _, c := range to.GetOthers() {
		if id, err := ids.StoreIDFromBytes(c.Store); err == nil {
			p.elsewhere[id] = int(c.Volumes)
		}
	}
	most := float64(to.GetRebuildMaxBytes())
	if most > p.most { // debts from a low rate can last for minutes
		for v := range p.copying {
			for _, s := range v.shares {
				s.free = 0
			}
		}
	}
	if most > 0 {
		p.least, p.most = float64(to.RebuildMinBytes), most
	}
}

// setPaces applies the cluster's rates to the stores and to this host's total.
func (g *Gateway) setPaces(to *pb.Paces) {
	g.paces.set(to)
	g.budget.setRate(max(defaultCopyBudget, int64(to.GetRebuildMaxBytes())))
}

// paceReport describes the background work of the given volumes for a heartbeat.
func (g *Gateway) paceReport(now time.Duration, volumes map[ids.VolumeID]*Volume) *pb.PaceReport {
	r := &pb.PaceReport{Copies: g.paces.copies(now)}
	for _, v := range volumes {
		v.mu.Lock()
		if c := v.engine.Compared(); c != nil {
			r.Comparisons = append(r.Comparisons, c)
		}
		v.mu.Unlock()
	}
	return r
}
