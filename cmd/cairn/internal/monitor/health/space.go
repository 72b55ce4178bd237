package health

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// This file reports stores and pools that are running out of space.

// storeSpaceHealth reports a store that is running out of space.
func storeSpaceHealth(h Host, s Store, watched time.Duration) []Finding {
	left, percent := s.left()
	sev := level(percent)
	if sev == "" {
		return nil
	}
	if sev == Notice && s.Missing > 0 { // it can fill without new data
		sev = Warning
	}
	f := Finding{Code: "store-filling", Severity: sev, Subject: s.ID, What: fmt.Sprintf("store %s on host %s is %d %% full: %s left for new data", s.ID[:8], h.Name, percent, ids.FormatSize(left)),
		Means: "when it is full, writes to unallocated space wait while their chunk moves; if no store can take it, they fail (ENOSPC) " +
			"or continue without this replica; existing data can still be read, overwritten and removed",
		Next: whenFull(left, s.FillRate, watched)}
	switch {
	case s.noRoom():
		f.What += strings.TrimPrefix(s.State, store.NoRoom)
	case s.below:
		f.What += ", limited by the underlying file system"
	case s.memory:
		f.What += ", limited by the host's memory_limit"
	}
	if f.What += s.on(); s.Missing > 0 {
		f.Means = fmt.Sprintf("it would lack %s if nothing compressed, so when it is full, overwrites of compressed blocks also need space: like writes to "+
			"unallocated space, they wait while their chunk moves, and fail (ENOSPC) if no store can take it; data can still be read and removed", ids.FormatSize(s.Missing))
	}
	switch {
	case s.below:
		f.Next += "; free space in that file system, or add a store on another one"
	case s.memory:
		f.Next += "; raise memory_limit and restart the host, or delete volumes or snapshots"
	default:
		f.Next += "; add a store or a host (`cairn store add PATH --host " + h.Name + "`), or trim or remove data; `cairn df` shows what uses the space"
	}
	return []Finding{f}
}

// Crowded reports whether some store is so full that it has a finding, whose advice depends on RebalancingOff.
func (w *Cluster) Crowded() bool {
	return slices.ContainsFunc(w.Hosts, func(h Host) bool {
		return slices.ContainsFunc(h.Stores, func(s Store) bool { _, percent := s.left(); return level(percent) != "" })
	})
}

func (w *Cluster) rebalancingAdvice() string {
	if w.RebalancingOff {
		return "; automatic rebalancing is off, so its data moves to emptier stores only after `cairn place policy --rebalance follow`"
	}
	return "; its data moves automatically to emptier stores, as far as the replicas stay in separate failure domains"
}

// purgeLate is how overdue the purge of a deleted volume must be to raise a finding.
const purgeLate = time.Hour

// spaceHealth reports overdue purges, full stores and a full pool.
func spaceHealth(w *Cluster) (out []Finding) {
	if w.Late > purgeLate {
		out = append(out, Finding{Code: "purge-overdue", Severity: Warning, What: fmt.Sprintf("a deleted or shrunk volume should have been purged %v ago", w.Late.Round(time.Minute)),
			Means: "its space is not released; either the metadata leader's disk is full, or the metadata nodes' clocks differ",
			Next:  "`cairn meta ls` shows their disks, clocks and versions; free space there or synchronize the clocks, and the purge follows automatically"})
	}
	var used, capacity uint64
	var rate int64
	var watched time.Duration
	for _, h := range w.Hosts {
		for _, s := range h.Stores {
			if s.Retired || s.Capacity == 0 || !s.works() { // the space of an offline store cannot be used
				continue
			}
			if s.Room != nil { // compaction reclaims what is not live, and new data cannot use the reserves
				s.Used, s.Capacity = s.occupied(), s.occupied()+*s.Room
			}
			used, capacity, rate = used+s.Used, capacity+s.Capacity, rate+s.FillRate
			over := time.Duration(s.WatchedMs) * time.Millisecond
			watched = max(watched, over)
			for _, f := range about("stores/"+s.ID, storeSpaceHealth(h, s, over)...) {
				f.Next += w.rebalancingAdvice()
				out = append(out, f)
			}
		}
	}
	if capacity == 0 {
		return out
	}
	if sev := level(used * 100 / capacity); sev != "" {
		since := ""
		if m := w.Mark; m.GetUnixNs() > 0 && level(uint64(m.Percent)) == sev {
			since = units.Time(m.UnixNs)
		}
		out = append(out, Finding{Code: "pool-filling", Severity: sev, What: fmt.Sprintf("the pool is %d %% full: %s of %s", used*100/capacity, ids.FormatSize(used), ids.FormatSize(capacity)), Since: since,
			Means: "the replicas of a lost host may not fit on the remaining stores", Next: whenFull(capacity-min(used, capacity), rate, watched) + "; add hosts or stores, or purge deleted volumes"})
	}
	return out
}
