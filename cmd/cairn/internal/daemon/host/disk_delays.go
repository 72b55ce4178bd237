// This file finds the stores whose disks are slow or hung, from the age of their oldest operation and
// from their syncs (disk_syncs.go).

package host

import (
	"context"
	"fmt"
	"math/bits"
	"time"

	chunkserver "github.com/cairnstore/cairn/chunk/server"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

var _ chunkserver.Disk = (*hostStore)(nil)

// diskPace says how a disk responds.
type diskPace int32

const (
	paceNormal diskPace = iota
	paceSlow
	paceHung
)

// A look at a disk is late if its oldest operation has taken lateAfter. Verdicts need many late looks,
// not just an old operation: a process that was paused or starved finds old operations on any disk.
const (
	lateAfter   = time.Second
	keptLooks   = 60
	stallLooks  = 5  // a late one among so many explains why a gateway has excluded the store
	slowLooks   = 20 // of those kept
	normalLooks = 5  // a slow disk stays so until fewer are late
	hungLooks   = 25 // in a row
	hungAfter   = 30 * time.Second
)

var hungState = fmt.Sprintf("hung: a disk operation has taken more than %d s", hungAfter/time.Second)

// lateLooks has a bit for each recent look at a disk; the lowest is the latest.
type lateLooks uint64

// add records a look, and returns the pace of a disk whose pace was last.
func (l *lateLooks) add(oldest time.Duration, last diskPace) diskPace {
	if *l = (*l << 1) & (1<<keptLooks - 1); oldest >= lateAfter {
		*l |= 1
	}
	switch late := bits.OnesCount64(uint64(*l)); {
	case oldest >= hungAfter && bits.TrailingZeros64(^uint64(*l)) >= hungLooks:
		return paceHung
	case late >= slowLooks, last != paceNormal && late >= normalLooks:
		return paceSlow
	}
	return paceNormal
}

// stalled reports whether one of the last few looks was late.
func (l lateLooks) stalled() bool { return l&(1<<stallLooks-1) != 0 }

func (s *hostStore) pace() diskPace { return diskPace(s.lastPace.Load()) }

// paceNews describes a store's new pace for the log and the event log.
func (h *Host) paceNews(id ids.StoreID, disk *pb.Disk, p diskPace) string {
	what := "its disk responds normally again"
	switch p {
	case paceSlow:
		what = "its disk is slow, so it receives new chunks only if no other store can"
	case paceHung:
		what = "its disk hangs, and its volumes continue on their other replicas"
	}
	return fmt.Sprintf("store %s of host %s: %s (disk %s)", id.Short(), h.cfg.Name, what, health.ViewDisk(disk).Label())
}

// watchDelays keeps the stores' paces current. It waits neither for a disk nor for the metadata service.
func (h *Host) watchDelays(ctx context.Context) {
	for linux.Sleep(ctx, linux.UntilNext(h.timing.look)) == nil {
		for _, s := range h.inUse.all() {
			last := s.pace()
			p := s.looks.add(h.timing.oldest(s.Store), last)
			if s.syncs.add(h.timing.sync(s)); s.syncs.report().outlier {
				p = max(p, paceSlow)
			}
			if p != last {
				s.lastPace.Store(int32(p))
				h.log.Warn(h.paceNews(s.ID(), s.disk(), p))
				h.gw.RenewNow()
				h.wakeDelayReport()
			}
			if stalled := s.looks.stalled(); s.stalled.Swap(stalled) != stalled {
				h.gw.RenewNow()
			}
		}
	}
}

func (h *Host) wakeDelayReport() {
	select {
	case h.paceChanged <- struct{}{}:
	default:
	}
}

// reportDelays writes changes of the stores' paces to the event log.
func (h *Host) reportDelays(ctx context.Context) {
	told := map[ids.StoreID]diskPace{}
	tell := func(id ids.StoreID, disk *pb.Disk, p diskPace) {
		if p == told[id] {
			return
		}
		if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: h.paceNews(id, disk, p)}}}); err == nil {
			told[id] = p
		} else if linux.Sleep(ctx, time.Second) == nil {
			h.log.Warn("cannot write to the event log; will retry", "err", err)
			h.wakeDelayReport()
		}
	}
	for {
		select {
		case <-ctx.Done():
			return
		case <-h.paceChanged:
		}
		for _, s := range h.inUse.all() {
			tell(s.ID(), s.disk(), s.pace())
		}
		for _, u := range h.hungUnopened() {
			tell(ids.StoreID(u.Store), u.Disk, paceHung)
		}
	}
}
