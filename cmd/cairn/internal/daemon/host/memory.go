// This file divides a machine's memory between VMs and the caches of its stores.

package host

import (
	"github.com/cairnstore/cairn/chunk/blockcache"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/state"
)

// defaultVMMemory returns the memory that VMs may reserve if the configuration sets none. cairn and
// the operating system keep a tenth: at least 2 GiB, but at most half.
func defaultVMMemory(total uint64) uint64 { return total - min(max(2<<30, total/10), total/2) }

// readCacheBytes returns the memory for the hot blocks of all stores. It comes out of what VMs leave.
func (h *Host) readCacheBytes(total uint64) uint64 {
	n := h.cfg.ReadCacheBytes
	if h.cfg.ReadCache == "" {
		n = total / 64
	}
	if limit := h.memoryBudget(); limit > 0 {
		n = min(n, limit/readCacheShare)
	}
	return n
}

// readCacheOf returns nil for a store that reads through the page cache. Slow disks need its readahead.
func readCacheOf(sc config.Store, cache *blockcache.Cache, cacheBytes uint64) *blockcache.Cache {
	if cacheBytes == 0 || sc.Class == state.ClassSlow {
		return nil
	}
	return cache
}

// defaultIndexCache returns the memory for each store's index. It comes out of what VMs leave.
func defaultIndexCache(total uint64, stores int) uint64 {
	return max(store.DefaultIndexBytes, total/64/uint64(stores))
}
