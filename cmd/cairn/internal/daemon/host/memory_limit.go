package host

import (
	"context"
	"fmt"
	"runtime/metrics"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// This file enforces memory_limit. Each large use of memory has a share:
//
//	3/4    the stores' index directories, which grow with the data; beyond it, stores count as full
//	1/8    the stores' index caches, down to 1/32 if the live heap would otherwise exceed 3/4
//	1/16   NBD and vhost-user-blk requests
//	1/16   replication requests
//	1/32   the read cache
//
// A directory is charged for its worst case, and usually takes a third less. That and the rest are for everything else,
// and for garbage.
const (
	cacheShare      = 8
	leastCacheShare = 32
	requestShare    = 16
	readCacheShare  = 32

	limitPerStore   = 512 << 20 // a quarter of it holds the buffers of the store's index files
	maxRequestBytes = 2 << 30   // the servers' default
	shareEvery      = 1200 * time.Millisecond
)

// memoryBudget returns the memory from which caches, requests and garbage get their shares, or 0 for no limit.
// A cgroup's limit counts here, but does not make stores full: an administrator must ask for that.
func (h *Host) memoryBudget() uint64 { return allowance.Lower(h.cfg.MemoryLimitBytes, h.cgroupMemory) }

// limitHeap makes the garbage collector work harder as the process approaches its limit.
func (h *Host) limitHeap() {
	h.cgroupMemory = allowance.Memory()
	limit := h.memoryBudget()
	undo := allowance.LimitHeap(limit - limit/16 - limit/readCacheShare) // the runtime overshoots a little, and does not see the cache
	h.cleanups = append(h.cleanups, func() error { undo(); return nil })
	if limit != h.cfg.MemoryLimitBytes {
		h.log.Info("sizing caches and buffers for the cgroup's memory limit; only memory_limit keeps the indexes from outgrowing it", "usable", ids.FormatSize(limit))
	}
	if err := h.checkMemoryFor(len(h.cfg.Stores)); err != nil {
		h.log.Warn("the host may exceed its memory limit", "err", err)
	}
}

// checkMemoryFor returns an error if the limit cannot be kept with so many stores.
func (h *Host) checkMemoryFor(stores int) error {
	limit, need := h.cfg.MemoryLimitBytes, uint64(stores)*limitPerStore
	if limit == 0 || limit >= need {
		return nil
	}
	return mount.Refuse(status.NoSpace, fmt.Sprintf("%d stores need a memory_limit of at least %s, and it is %s", stores, ids.FormatSize(need), ids.FormatSize(limit)), "raise it, and restart the host")
}

// requestBytes returns the memory for the requests of one server, or 0 for its default.
func (h *Host) requestBytes() int64 {
	return int64(min(h.memoryBudget()/requestShare, maxRequestBytes))
}

// limitedCache returns the index cache that one of so many stores gets.
func (h *Host) limitedCache(wanted int64, stores int) int64 {
	if h.memoryBudget() == 0 {
		return wanted
	}
	return min(wanted, int64(h.memoryBudget())/cacheShare/int64(max(stores, 1)))
}

// keepMemoryShared follows the stores as they fill, come and go.
func (h *Host) keepMemoryShared(ctx context.Context) {
	for h.cfg.MemoryLimitBytes > 0 && linux.Sleep(ctx, linux.UntilNext(shareEvery)) == nil {
		h.shareMemory()
	}
}

// shareMemory divides what is left of the directories' share among the stores, by the data that their free
// space takes. With compression, that is up to three times its size.
func (h *Host) shareMemory() {
	if h.cfg.MemoryLimitBytes == 0 {
		return
	}
	stores := h.inUse.all()
	held, free := make([]uint64, len(stores)), make([]float64, len(stores))
	left, allFree, cached := h.cfg.MemoryLimitBytes/4*3, 0.0, uint64(0)
	for i, s := range stores {
		u := s.Usage()
		held[i] = u.DirectoryBytes
		left -= min(left, held[i])
		cached += u.IndexBytes
		if stopped(s) == "" {
			free[i] = float64(max(u.CapacityBytes-min(u.CapacityBytes, u.OccupiedBytes), u.CapacityBytes/100)) * ratioOf(u)
			allFree += free[i]
		}
	}
	others := h.heap.besides(liveHeap(), cached)
	for i, s := range stores {
		cache := min(uint64(s.IndexCache()), cacheRoom(h.cfg.MemoryLimitBytes, others)/uint64(len(stores)))
		s.LimitMemory(cache, held[i]+uint64(float64(left)*free[i]/max(allFree, 1)))
	}
}

// cacheRoom returns the memory for all index caches, if the rest of the heap takes so much.
func cacheRoom(limit, others uint64) uint64 {
	most := limit / 4 * 3
	return min(max(most-min(most, others), limit/leastCacheShare), limit/cacheShare)
}

// heapUse is the heap as of the last garbage collection.
type heapUse struct{ live, others atomic.Uint64 }

// besides returns the live heap without the index caches. What they evict counts as live until the next collection.
func (u *heapUse) besides(live, cached uint64) uint64 {
	if u.live.Swap(live) != live {
		u.others.Store(live - min(live, cached))
	}
	return u.others.Load()
}

// liveHeap returns the bytes that the last garbage collection has kept.
func liveHeap() uint64 {
	sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}
