// This file times the outages of stores, so that their replicas are rebuilt in every volume.

package leader

import (
	"cmp"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// outageAfter is how long a store is down before that is recorded. Chunks that have fewer replicas
	// than writes need are copied from then on.
	outageAfter = 30 * time.Second
	// defaultReplaceAfter applies to a host that reports no replace_after.
	defaultReplaceAfter = 10 * time.Minute
	outagesAtOnce       = 256 // per command
)

// Outages commits which stores have gone down, have been down for replace_after, or have returned.
func (t *Term) Outages(now time.Duration) error {
	var changes []*pb.OutageChange
	err := t.cfg.State.Read(func(kv state.KV) { changes = t.outageChanges(kv, now) })
	if err != nil || len(changes) == 0 {
		return err
	}
	return t.propose(&pb.Housekeeping{Outages: changes[:min(len(changes), outagesAtOnce)]})
}

func (t *Term) outageChanges(kv state.KV, now time.Duration) (changes []*pb.OutageChange) {
	limit, downSince := t.replaceAfter(now), map[string]time.Duration{}
	for _, s := range state.Stores(kv) {
		known := state.OutageOf(kv, s.Id)
		b, up := t.host(s.Host, now)
		if _, up = storeUp(b, up, s.Id); up {
			if known != nil && b != nil { // a new leader only assumes that a host is up
				changes = append(changes, &pb.OutageChange{Store: s.Id})
			}
			continue
		}
		since, timed := t.downSince[string(s.Id)]
		if !timed {
			if since = now; known != nil { // under an earlier leader
				since -= time.Duration(state.Clock(kv) - known.SinceClockNs)
			}
		}
		downSince[string(s.Id)] = since
		down := now - since
		overdue := down >= limit && !state.Away(state.HostByName(kv, s.Host))
		if limit > 0 && (known == nil && down >= min(outageAfter, limit) || known != nil && known.Overdue != overdue) {
			changes = append(changes, &pb.OutageChange{Store: s.Id, DownNs: int64(down), Overdue: overdue})
		}
	}
	t.downSince = downSince
	return changes
}

// replaceAfter returns the longest replace_after of the hosts that are up, or 0 if none is.
func (t *Term) replaceAfter(now time.Duration) (longest time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.hosts {
		if now < b.at+upFor {
			longest = max(longest, cmp.Or(b.replaceAfter, defaultReplaceAfter))
		}
	}
	return longest
}
