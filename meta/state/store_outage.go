// This file records the stores that are down, and derives which replicas must be rebuilt because of
// that. A volume's writer cannot decide it alone: a detached volume has none, and a writer may not
// exclude a replica that its writes need.

package state

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/proto/pb"
)

func outageKey(store []byte) []byte { return key(tMeta, "outage", store) }

// OutageOf returns the outage of a store, or nil if it is up or has only just gone down.
func OutageOf(kv KV, store []byte) *pb.StoreOutage { return one[pb.StoreOutage](kv, outageKey(store)) }

// recordOutages stores the leader's observations.
func (a *apply) recordOutages(changes []*pb.OutageChange) (*pb.Result, error) {
	for _, c := range changes {
		s := StoreByID(a.kv, c.Store)
		if s == nil || c.DownNs <= 0 {
			a.kv.Delete(outageKey(c.Store))
			continue
		}
		if c.Overdue && !OutageOf(a.kv, s.Id).GetOverdue() {
			a.event("store %x on host %s has been down for %v: its replicas are rebuilt wherever there is space", s.Id[:4], s.Host, time.Duration(c.DownNs).Round(time.Second))
		}
		put(a.kv, outageKey(s.Id), &pb.StoreOutage{Store: s.Id, SinceClockNs: a.clock - c.DownNs, Overdue: c.Overdue})
	}
	return &pb.Result{}, nil
}

// MinInSync returns how many of n replicas a gateway keeps in sync. Below that it excludes no
// replica, and its writes wait.
func MinInSync(n int) int { return risk.MinInSync(n) }

// markEndangered marks the members in down as leaving if they hold a chunk that has fewer replicas
// left than writes need.
func markEndangered(kv KV, v *pb.Volume, down []*pb.Member) {
	for _, l := range layouts(kv, v.Id) {
		left := 0
		for _, id := range l.stores {
			if m := member(v, id); m.GetInSync() && !slices.Contains(down, m) {
				left++
			}
		}
		for _, m := range down {
			if left > 0 && left < MinInSync(min(len(l.stores), int(v.Replicas))) && storeAt(l.stores, m.Store) >= 0 {
				m.Leaving, m.Kept = true, false
			}
		}
	}
}
