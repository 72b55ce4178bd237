// This file finds the stores whose syncs are slow compared with those of the cluster's other stores. Such a
// disk holds up every commit, although none of its operations is overdue.

package host

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	slowSync   = 100 * time.Millisecond // a hard disk needs less
	slowFactor = 8                      // as for a gateway's exclusion of a replica

	// In looks. A gateway excludes a slow replica after 10 s, which ends its syncs, and tries it again after a minute.
	syncLooks    = 7 // that have seen a sync; their median counts
	idleLooks    = 10
	expiryLooks  = 90
	compareLooks = 5
)

// syncHistory holds how long a disk's syncs took at the last looks that saw any.
type syncHistory struct {
	mu      sync.Mutex // guards the fields below
	took    []time.Duration
	idle    int  // looks since the last sync
	outlier bool // the result of the last comparison; false unless the disk is a suspect
}

// add records a look. took is 0 if the disk has completed no sync.
func (y *syncHistory) add(took time.Duration) {
	y.mu.Lock()
	defer y.mu.Unlock()
	if y.idle++; took > 0 {
		y.took, y.idle = append(y.took[max(0, len(y.took)+1-syncLooks):], took), 0
	}
	y.outlier = y.outlier && y.suspect()
}

// suspect reports whether the syncs are slow enough for a comparison. The caller must hold y.mu.
func (y *syncHistory) suspect() bool {
	return len(y.took) == syncLooks && y.idle < expiryLooks && median(y.took) >= slowSync
}

// syncReport is the state of a syncHistory.
type syncReport struct {
	usual                  time.Duration // 0 if unknown
	idle, suspect, outlier bool
}

func (y *syncHistory) report() syncReport {
	y.mu.Lock()
	defer y.mu.Unlock()
	return syncReport{median(y.took), y.idle >= idleLooks, y.suspect(), y.outlier}
}

// compare judges the disk by the usual time of the others, which is 0 if unknown. All its recent syncs must
// have been slow: if every disk has slowed down, the others have reported that by then.
func (y *syncHistory) compare(others time.Duration) {
	y.mu.Lock()
	defer y.mu.Unlock()
	y.outlier = others > 0 && y.suspect() && median(y.took) >= slowFactor*others && (y.outlier || slices.Min(y.took) >= slowSync)
}

// median returns the upper median, or 0 of nothing.
func median(all []time.Duration) time.Duration {
	if len(all) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(all))[len(all)/2]
}

// othersSync returns how long a sync takes on the other stores of a store's class, or 0 if that is unknown.
// The figures of idle stores may be old, so they count only if there are no others.
func (c *clusterView) othersSync(id ids.StoreID) time.Duration {
	own := c.stores[id]
	if own == nil {
		return 0
	}
	byIdle := map[bool][]time.Duration{}
	for _, st := range c.stores {
		if u := st.Usage; st != own && st.Up && u.GetSyncUs() > 0 && state.ClassOf(st.Store) == state.ClassOf(own.Store) {
			byIdle[u.SyncsIdle] = append(byIdle[u.SyncsIdle], time.Duration(u.SyncUs)*time.Microsecond)
		}
	}
	if active := byIdle[false]; active != nil {
		return median(active)
	}
	return median(byIdle[true])
}

// compareSyncs compares the suspect stores with the others. Without a suspect, it sends no query.
func (h *Host) compareSyncs(ctx context.Context) {
	for linux.Sleep(ctx, linux.UntilNext(compareLooks*h.timing.look)) == nil {
		if !slices.ContainsFunc(h.inUse.all(), func(s *hostStore) bool { return s.syncs.report().suspect }) {
			continue
		}
		c, err := h.queryCluster(ctx)
		if err != nil {
			h.log.Debug("cannot compare the stores' sync latency with that of others; will retry", "err", err)
			continue
		}
		for _, s := range h.inUse.all() {
			s.syncs.compare(c.othersSync(s.ID()))
		}
	}
}
