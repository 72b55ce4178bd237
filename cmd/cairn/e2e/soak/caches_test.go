// This file finds the share of a process's heap that is in caches which take hours to fill.

package soak_test

import (
	"fmt"
	"math"
	"runtime"
	"runtime/metrics"
	"slices"
	"strings"
	"testing"

	"github.com/dgraph-io/badger/v4"
)

// cacheProfileRate is fine enough to measure the caches to about 1 %.
const cacheProfileRate = 4 << 10

// cacheAllocators are the functions that fill the caches.
var cacheAllocators = []string{
	"badger/v4/table.(*Table).block", "ristretto/v2.", // Badger's block cache, and its index
	"meta/state.Hint", "meta/server.(*changeRing).add", // the changes that are kept for watchers
}

func fillsCache(stack []uintptr) bool {
	for frames := runtime.CallersFrames(stack); ; {
		f, more := frames.Next()
		if slices.ContainsFunc(cacheAllocators, func(name string) bool { return strings.Contains(f.Function, name) }) {
			return true
		}
		if !more {
			return false
		}
	}
}

// heapUse returns the live bytes outside and inside the caches.
func heapUse() (rest, cached float64) {
	runtime.GC()
	runtime.GC() // the contents of a sync.Pool survive one collection
	live := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
	metrics.Read(live)
	var records []runtime.MemProfileRecord
	n, ok := 0, false
	for !ok {
		records = make([]runtime.MemProfileRecord, n+64)
		n, ok = runtime.MemProfile(records, false)
	}
	for _, r := range records[:n] {
		if sampled := float64(r.InUseBytes()); sampled > 0 && fillsCache(r.Stack()) {
			size := sampled / float64(r.InUseObjects())
			cached += sampled / (1 - math.Exp(-size/float64(runtime.MemProfileRate))) // the chance that an object is sampled
		}
	}
	return float64(live[0].Value.Uint64()) - cached, cached
}

func TestHeapUseTellsCachesFromLeaks(t *testing.T) {
	defer func(rate int) { runtime.MemProfileRate = rate }(runtime.MemProfileRate)
	runtime.MemProfileRate = cacheProfileRate
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	options := badger.DefaultOptions(t.TempDir()).WithLogger(nil).WithBlockCacheSize(16 * mib)
	db, err := badger.Open(options)
	must(err)
	const values = 8 << 10
	for i := range values {
		must(db.Update(func(tx *badger.Txn) error { return tx.Set(fmt.Append(nil, i), make([]byte, 1<<10)) }))
	}
	must(db.Close())
	db, err = badger.Open(options)
	must(err)
	defer func() { must(db.Close()) }()

	restBefore, cachedBefore := heapUse()
	leak := make([]byte, 4*mib)
	must(db.View(func(tx *badger.Txn) error {
		for i := range values {
			if _, err := tx.Get(fmt.Append(nil, i)); err != nil {
				return err
			}
		}
		return nil
	}))
	rest, cached := heapUse()
	if rest, cached := (rest-restBefore)/mib, (cached-cachedBefore)/mib; math.Abs(rest-4) > 1 || cached < 6 {
		t.Errorf("a leak of 4 MiB and 8 MiB of cached blocks are measured as %.1f and %.1f", rest, cached)
	}
	runtime.KeepAlive(leak)
}
