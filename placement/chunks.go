// This file chooses the stores for the replicas of new chunks.

package placement

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Limits of one request.
const (
	MaxChunks     = 65536
	MaxReplicas   = 16
	MaxChunkBytes = 1 << 40
)

// Store describes a candidate store.
type Store struct {
	ID            ids.StoreID
	Host          string
	Domain        string // value of the failure-domain label; "": the host
	Up            bool   // reachable and healthy
	Member        bool   // a member of the volume that the chunks belong to
	InSync        bool   // meaningful for members only
	CapacityBytes uint64
	UsedBytes     uint64 // stored data as last reported; excludes space that compaction will reclaim
	Slow          bool   // slow tier, for cold chunks
	Drained       bool   // being drained; used only as a last resort
	ExpectedBytes uint64 // likely to be written to its chunks; it lowers the store's rank, but never rules it out
}

// ChunkRequest is a request to place new chunks of one volume.
type ChunkRequest struct {
	Seed       uint64
	Count      int
	Replicas   int
	ChunkBytes uint64
	PreferHost string // the writer's host
	Slow       bool   // prefer slow stores, because the chunks are cold
	// MinReady is how many replicas of a chunk must be on stores that accept writes at once: stores
	// that are up, and in sync or new to the volume. 0 means all replicas. The others may be on
	// stores that are down or out of sync and resync later, so that one failed host does not stop a
	// volume from growing. 0 ≤ MinReady ≤ Replicas.
	MinReady int
	Stores   []Store
	// Layouts are sets of stores that hold other chunks of the volume. One is reused if it is as good as
	// a new choice.
	Layouts [][]ids.StoreID
}

// Class ranks stores ahead of free space. Lower classes are chosen first.
type Class int

// The classes. Local precedes Member because one more member is a small price for reads that avoid
// the network. A store that is down and was never a member is the last resort: it would count as in
// sync and block every write until it is excluded.
const (
	Local      Class = iota // on the writer's host, ready
	Member                  // in-sync member; keeps the membership small
	Fresh                   // ready, but new to the volume
	Behind                  // up, but not in sync yet
	DownBehind              // down, and already out of sync
	DownMember              // down, not yet excluded
	DownFresh               // down, and new to the volume
	Full                    // never chosen: no space for one chunk
)

// ready reports whether a store of the class accepts writes at once.
func (c Class) ready() bool { return c <= Fresh }

// Tier takes precedence over Class among ready stores, and breaks ties within a Class among the
// others.
type Tier int

// The tiers.
const (
	Wanted Tier = iota // of the requested speed: fast, unless the request sets Slow
	Other              // of the other speed
	Brim               // of either speed, with little more space than its chunks will grow into
	Last               // being drained, but usable so that a guest's write to a new chunk does not fail
	Closed             // accepts only overwrites of existing blocks; see docs/explanation/space.md
)

// brimAt is the fill level above which a store's space is left to its existing chunks. closedAt is
// the level above which it accepts no new blocks.
const (
	brimAt   = 0.9
	closedAt = 0.95
)

// tierOf returns a store's tier. mixed means that there are both fast and slow stores.
func tierOf(req ChunkRequest, s Store, mixed bool) Tier {
	switch {
	case fillOf(s) >= closedAt:
		return Closed
	case s.Drained:
		return Last
	case !mixed:
		return Wanted
	case fillOf(s) >= brimAt:
		return Brim
	case s.Slow != req.Slow:
		return Other
	}
	return Wanted
}

// mixed reports whether there are fast and slow stores.
func mixed(stores []Store) bool {
	return slices.ContainsFunc(stores, func(s Store) bool { return s.Slow != stores[0].Slow })
}

// StoreScore explains how one store was ranked.
type StoreScore struct {
	Store  Store
	Class  Class
	Tier   Tier
	Lot    float64 // random draw in [0, 1], weighted by free bytes; larger wins within a class
	Chunks int     // how many of the request's chunks it received

	hot     bool
	planned uint64 // bytes assigned by this request; used + planned may exceed the capacity because chunks are thin
}

// ChunkPlan is the result of PlaceChunks, with the scores behind it, best first.
type ChunkPlan struct {
	Chunks [][]ids.StoreID // Count × Replicas
	Scores []StoreScore
}

// PlaceChunks chooses Replicas stores in distinct failure domains for every chunk. It never chooses
// a full store. Stores are ranked by tier and class, and within a class by a random draw weighted
// by free bytes (weighted sampling without replacement: Efraimidis and Spirakis 2006). The draw
// keeps the requests of many volumes, which all see the same last heartbeat, from piling onto the
// emptiest store, yet still fills stores in proportion to their free space. The ranking is drawn
// once per request, so that its chunks add as few members as possible, and yields to one of the
// request's Layouts.
//
// The plan contains the scores even on error. Errors are status.Invalid, status.NoSpace, or
// status.Unavailable if the request would succeed once the stores that are down return.
func PlaceChunks(req ChunkRequest) (ChunkPlan, error) {
	var plan ChunkPlan
	if err := req.check(); err != nil {
		return plan, err
	}
	req.MinReady = cmp.Or(req.MinReady, req.Replicas)
	plan.Scores = score(req)
	preferLayout(req, plan.Scores)
	for range req.Count {
		chosen := choose(req, plan.Scores)
		if chosen == nil {
			plan.Chunks = nil
			return plan, missing(req, plan.Scores)
		}
		stores := make([]ids.StoreID, len(chosen))
		for i, s := range chosen {
			s.Chunks++
			s.planned += req.ChunkBytes
			stores[i] = s.Store.ID
		}
		plan.Chunks = append(plan.Chunks, stores)
	}
	return plan, nil
}

// check validates the request.
func (req ChunkRequest) check() error {
	switch {
	case req.Count < 1 || req.Count > MaxChunks:
		return status.Errorf(status.Invalid, "cannot place %d chunks: request 1 to %d at a time", req.Count, MaxChunks)
	case req.Replicas < 1 || req.Replicas > MaxReplicas:
		return status.Errorf(status.Invalid, "cannot place %d replicas of a chunk: the range is 1 to %d", req.Replicas, MaxReplicas)
	case req.MinReady < 0 || req.MinReady > req.Replicas:
		return status.Errorf(status.Invalid, "cannot require %d of %d replicas to be ready: the range is 1 to %d", req.MinReady, req.Replicas, req.Replicas)
	case req.ChunkBytes == 0 || req.ChunkBytes > MaxChunkBytes:
		return status.Errorf(status.Invalid, "cannot place chunks of %d bytes: the range is 1 byte to %s", req.ChunkBytes, ids.FormatSize(MaxChunkBytes))
	}
	seen := make(map[ids.StoreID]bool, len(req.Stores))
	for _, s := range req.Stores {
		if seen[s.ID] {
			return status.Errorf(status.Invalid, "store %s is listed twice in one request", s.ID.Short())
		}
		seen[s.ID] = true
	}
	return nil
}

// score classifies every store, makes its random draw, and sorts the stores best first.
func score(req ChunkRequest) []StoreScore {
	scores := make([]StoreScore, 0, len(req.Stores))
	var most uint64
	for _, s := range req.Stores {
		most = max(most, free(s.CapacityBytes, s.UsedBytes))
	}
	fills := map[bool]float64{false: meanFill(req.Stores, false), true: meanFill(req.Stores, true)}
	both := mixed(req.Stores)
	for _, s := range req.Stores {
		s.Domain = cmp.Or(s.Domain, s.Host)
		fill := fills[s.Slow]
		sc := StoreScore{Store: s, Class: classOf(req, s)}
		if sc.Class.ready() || s.Drained {
			sc.Tier = tierOf(req, s, both)
		}
		if sc.hot = hot(s, fill); sc.hot && (sc.Class == Local || sc.Class == Member) {
			sc.Class = Fresh
		}
		if f := free(s.CapacityBytes, s.UsedBytes); f > 0 {
			sc.Lot = math.Pow(draw(req.Seed, s.ID[:]), float64(most)/(float64(f)*fillWeight(s, fill)))
		}
		scores = append(scores, sc)
	}
	slices.SortFunc(scores, func(a, b StoreScore) int {
		first, then := cmp.Compare(a.Class, b.Class), cmp.Compare(a.Tier, b.Tier)
		if a.Class.ready() && b.Class.ready() {
			first, then = then, first
		}
		return cmp.Or(first, then, cmp.Compare(b.Lot, a.Lot), slices.Compare(a.Store.ID[:], b.Store.ID[:]))
	})
	return scores
}

// meanFill returns the combined expected fill level of all fast, or all slow, stores that are up.
func meanFill(stores []Store, slow bool) float64 {
	used, capacity := 0.0, 0.0
	for _, s := range stores {
		if s.Up && s.Slow == slow {
			used, capacity = used+float64(min(s.UsedBytes, s.CapacityBytes)+s.ExpectedBytes), capacity+float64(s.CapacityBytes)
		}
	}
	if capacity == 0 {
		return 0
	}
	return used / capacity
}

func fillOf(s Store) float64 { return float64(s.UsedBytes) / float64(max(s.CapacityBytes, 1)) }

// expectedFill may exceed 1, because chunks are thin.
func expectedFill(s Store) float64 {
	return float64(s.UsedBytes+s.ExpectedBytes) / float64(max(s.CapacityBytes, 1))
}

// hotOver is how far, as a fraction of the mean fill level, a store may exceed the mean and still
// be preferred for being local or a member. Differences below hotLeast are ignored.
const (
	hotOver  = 0.03
	hotLeast = 0.01
)

// hot reports whether a store is so much fuller than the mean that it loses its preference.
func hot(s Store, mean float64) bool { return expectedFill(s) > mean+max(hotOver*mean, hotLeast) }

// fillWeight weights a store by the deviation of its fill level from the mean: 1 at the mean,
// almost 0 for a hot store, and more for an emptier one. A new store thus fills faster than the
// others without receiving everything.
func fillWeight(s Store, mean float64) float64 {
	return min(max(1-(expectedFill(s)-mean)/max(hotOver*mean, hotLeast), 0.02), 4)
}

func classOf(req ChunkRequest, s Store) Class {
	member, behind := s.Member && s.InSync, s.Member && !s.InSync
	switch {
	case free(s.CapacityBytes, s.UsedBytes) < req.ChunkBytes:
		return Full
	case !s.Up && behind:
		return DownBehind
	case !s.Up && member:
		return DownMember
	case !s.Up:
		return DownFresh
	case behind:
		return Behind
	case req.PreferHost != "" && s.Host == req.PreferHost:
		return Local
	case member:
		return Member
	}
	return Fresh
}

// choose picks the best store in each of the best failure domains for one chunk, or returns nil. It
// makes four passes over the sorted stores:
//   - ready stores with space for everything that this request assigned to them;
//   - ready stores with space for one chunk (chunks are thin, so most planned space is never
//     written);
//   - ready stores that are being drained or accept no new data;
//   - all others.
func choose(req ChunkRequest, scores []StoreScore) []*StoreScore {
	var chosen []*StoreScore
	taken := make(map[string]bool, req.Replicas)
	ready := 0
	for pass := range 4 {
		for i := range scores {
			s := &scores[i]
			if s.Class == Full || (pass < 3 && !s.Class.ready()) {
				break // the list is sorted, so nothing usable follows
			}
			roomy := free(s.Store.CapacityBytes, s.Store.UsedBytes) >= s.planned+req.ChunkBytes
			if taken[s.Store.Domain] || (pass == 0 && !roomy) || (pass < 2 && s.Tier >= Last) {
				continue
			}
			taken[s.Store.Domain] = true
			chosen = append(chosen, s)
			if s.Class.ready() {
				ready++
			}
			if len(chosen) == req.Replicas {
				if ready < req.MinReady {
					return nil
				}
				return chosen
			}
		}
	}
	return nil
}

// missing returns the error for a request that cannot be placed, naming the failure domains that
// fall short.
func missing(req ChunkRequest, scores []StoreScore) error {
	domains, noun := bestOfDomains(scores)
	ready, roomy := 0, 0
	for _, s := range domains {
		if s.Class.ready() {
			ready++
		}
		if s.Class != Full {
			roomy++
		}
	}
	kind, todo := status.NoSpace, "add stores or free up space"
	need, have, what := req.Replicas, roomy, "with free space"
	if roomy >= req.Replicas {
		kind, todo = status.Unavailable, "bring one back or retry later"
		need, have, what = req.MinReady, ready, "with free space that are up and in sync"
	}
	var why []string
	for _, s := range domains {
		if s.Class == Full || (kind == status.Unavailable && !s.Class.ready()) {
			why = append(why, lack(s))
		}
	}
	text := fmt.Sprintf("a chunk of %s needs %s %s, there %s", ids.FormatSize(req.ChunkBytes), plural(need, noun), what, isAre(have))
	if len(why) > 0 {
		text += ": " + list(why)
	}
	return status.Errorf(kind, "%s; %s", text, todo)
}

// bestOfDomains returns the best store of each failure domain, sorted by domain name, and the noun
// to use for a domain in messages.
func bestOfDomains(scores []StoreScore) (best []*StoreScore, noun string) {
	noun = "host"
	seen := map[string]bool{}
	for i := range scores { // sorted, so the first store of a domain is its best
		s := &scores[i]
		if s.Store.Domain != s.Store.Host {
			noun = "failure domain"
		}
		if !seen[s.Store.Domain] {
			seen[s.Store.Domain] = true
			best = append(best, s)
		}
	}
	slices.SortFunc(best, func(a, b *StoreScore) int { return strings.Compare(a.Store.Domain, b.Store.Domain) })
	return best, noun
}

func isAre(n int) string {
	switch n {
	case 0:
		return "is none"
	case 1:
		return "is 1"
	}
	return fmt.Sprintf("are %d", n)
}

// lack explains why a failure domain's best store is not ready.
func lack(s *StoreScore) string {
	d, room := s.Store.Domain, ids.FormatSize(free(s.Store.CapacityBytes, s.Store.UsedBytes))
	switch {
	case s.Class == Behind:
		return d + " is still resyncing"
	case s.Class != Full:
		return d + " is down"
	case !s.Store.Up:
		return fmt.Sprintf("%s is down and full (%s free)", d, room)
	}
	return fmt.Sprintf("%s is full (%s of %s free)", d, room, ids.FormatSize(s.Store.CapacityBytes))
}

// Table formats rows as columns separated by two spaces, without trailing spaces.
func Table(rows [][]string) string {
	width := make([]int, len(rows[0]))
	for _, r := range rows {
		for i, cell := range r {
			width[i] = max(width[i], len(cell))
		}
	}
	var b strings.Builder
	for _, r := range rows {
		var line strings.Builder
		for i, cell := range r {
			fmt.Fprintf(&line, "%-*s  ", width[i], cell)
		}
		b.WriteString(strings.TrimRight(line.String(), " ") + "\n")
	}
	return b.String()
}
