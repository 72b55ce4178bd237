// This file measures what a store's fill level costs, and how its memory grows with its data.

package bench

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// fillSegments gives a small store the proportions of a large one, in which the reserved segments
// hardly count.
const fillSegments = 512

func (b *storeBench) fillLevels(ctx context.Context) error {
	for _, percent := range []int{store.DefaultFillPercent, store.MaxFillPercent} {
		o, err := b.makeStore("store", b.cfg.StoreBytes, min(b.cfg.StoreBytes/fillSegments>>20, 64)<<20)
		if err != nil {
			return err
		}
		o.SetFill(store.Fill{Percent: percent, ReserveBytes: ids.BlockSize})
		if err := errors.Join(b.overwriteFull(ctx, o, percent), o.remove()); err != nil {
			return err
		}
	}
	return nil
}

// overwriteFull fills a store to its capacity and overwrites it at random. The first pass brings
// compaction to its steady state, and is not measured.
func (b *storeBench) overwriteFull(ctx context.Context, o *openStore, percent int) error {
	m := newMaker(o.capacity() / bigBlocks * bigBlocks)
	if err := o.fill(ctx, m); err != nil {
		return err
	}
	if _, err := o.run(ctx, load{depth: 32, count: m.blocks, next: m.randomWrite}); err != nil {
		return err
	}
	before := o.Usage()
	took := make([]time.Duration, 0, m.blocks)
	r, err := o.run(ctx, load{depth: 32, count: b.cfg.Overwrites * m.blocks, next: m.randomWrite, timed: func(d time.Duration) { took = append(took, d) }})
	if err = errors.Join(err, ctx.Err()); err != nil {
		return err
	}
	if len(took) == 0 {
		return errors.New("nothing was overwritten: --overwrites must be at least 1")
	}
	slices.Sort(took)
	add := func(name string, value float64, unit string) {
		b.add(StoreFigure{Name: fmt.Sprintf("fill %d %%: %s", percent, name), Value: value, Unit: unit, Met: true})
	}
	add("live data", 100*float64(before.LiveBytes)/float64(before.RawBytes), "% of raw")
	add("write amplification", float64(written(o.Usage())-written(before))/float64(r.ops)/ids.BlockSize, "×")
	add("4k random write, depth 32", r.perS(), "/s")
	add("CPU per write", r.cpuUs(), "µs")
	add("p99", took[len(took)*99/100].Seconds()*1000, "ms")
	add("longest write", r.longest.Seconds()*1000, "ms")
	return nil
}

// written returns the bytes that a store has written to its disk.
func written(u store.Usage) uint64 { return u.LogBytes + u.IndexWrittenBytes }

const (
	indexPageBlocks  = 128
	memoryCacheBytes = 1 << 20
)

// memory writes one block to each index page of a large volume, which builds the same index as writing
// all of it. It compares the live heap of the reopened store at two sizes.
func (b *storeBench) memory(ctx context.Context) (err error) {
	m := newMaker(0)
	o, err := b.makeStore("store", b.cfg.StoreBytes, 0)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, o.remove()) }()
	pages := int(b.cfg.StoreBytes / ids.BlockSize / 16)
	var heap [2]float64
	var working float64
	for i := range heap {
		_, err := o.run(ctx, load{depth: 32, count: pages, next: func(q *wire.Request) {
			m.write(q, m.at, 1)
			m.at += indexPageBlocks
		}})
		if err = errors.Join(err, ctx.Err(), o.close()); err != nil {
			return err
		}
		if heap[i], working, err = indexHeap(o.path); err != nil {
			return err
		}
		again, err := runStore(o.path, storeCaches{})
		if err != nil {
			return err
		}
		o = again
	}
	span := uint64(pages) * indexPageBlocks * ids.BlockSize
	b.add(StoreFigure{Name: fmt.Sprintf("memory per TiB stored, from %s to %s", ids.FormatSize(span), ids.FormatSize(2*span)), Value: (heap[1] - heap[0]) * (1 << 40) / float64(span), Unit: "MiB", Met: true})
	b.add(StoreFigure{Name: "memory besides that and the index cache", Value: working, Unit: "MiB", Met: true})
	return nil
}

// indexHeap opens a store with a minimal cache. It returns the MiB that the store and its index take,
// and those of its buffers, which vary too much to be measured with them.
func indexHeap(path string) (index, buffers float64, err error) {
	o, err := runStoreWithTicks(path, storeCaches{index: memoryCacheBytes}, time.Hour) // compaction would allocate its buffer in only some runs
	if err != nil {
		return 0, 0, err
	}
	open := liveHeap()
	err = o.close()
	closed := liveHeap()
	runtime.KeepAlive(o)
	return closed - liveHeap(), open - closed, err
}

// liveHeap returns the reachable heap in MiB.
func liveHeap() float64 {
	var stats runtime.MemStats
	runtime.GC()
	runtime.GC() // the first one only ages the contents of pools
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc) / (1 << 20)
}
