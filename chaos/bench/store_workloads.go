// This file contains the measurements of `cairn bench store`.

package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// bareBytes is the size of the file for raw-disk writes. The file for reads is as large as the
// store.
const bareBytes = 1 << 30

// bare runs fio with O_DIRECT on a file and returns the IOPS.
func (b *storeBench) bare(ctx context.Context, path, rw, block string, depth int, more ...string) (float64, error) {
	engine := "psync"
	if depth > 1 {
		engine = "libaio"
	}
	args := append([]string{"--name=bare", "--filename=" + path, "--ioengine=" + engine, "--direct=1", "--rw=" + rw, "--bs=" + block,
		"--iodepth=" + strconv.Itoa(depth), "--norandommap", "--output-format=json", "--time_based",
		"--runtime=" + strconv.FormatInt(b.cfg.Each.Milliseconds(), 10) + "ms"}, more...)
	side, _, err := fio(ctx, job{name: "bare " + rw, rw: rw}, args...)
	return side.IOPS, err
}

// bareFile returns a fully written file on the same file system. Reads of holes would not reach the
// disk.
func (b *storeBench) bareFile(size int64) (string, error) {
	path := b.path(fmt.Sprintf("bare-%d", size))
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	f, err := os.Create(path)
	if err != nil {
		return "", err
	}
	m := newMaker(1)
	for range size / int64(len(m.data)) {
		if _, err := f.Write(m.data); err != nil {
			return "", errors.Join(err, f.Close())
		}
	}
	return path, errors.Join(f.Sync(), f.Close())
}

// capacity returns the store's capacity in blocks.
func (o *openStore) capacity() int { return int(o.Usage().CapacityBytes / 4096) }

// fill writes the first blocks of the volume once, in order.
func (o *openStore) fill(ctx context.Context, m *requestMaker) error {
	m.at = 0
	if _, err := o.run(ctx, load{depth: 4, count: m.blocks / bigBlocks, next: m.bigWrite}); err != nil {
		return err
	}
	_, err := o.run(ctx, load{depth: 1, count: 1, next: func(q *wire.Request) { *q = wire.Request{ID: q.ID, Kind: wire.Flush, Volume: volumeID} }})
	return err
}

// repeat runs one load several times, each as long as configured.
func (b *storeBench) repeat(ctx context.Context, o *openStore, l load, rounds int) (runs []loadResult, err error) {
	l.each = b.cfg.Each
	for range rounds {
		r, err := o.run(ctx, l)
		if err != nil {
			return nil, err
		}
		runs = append(runs, r)
	}
	return runs, nil
}

// writes measures unflushed and group-flushed writes. The log has wrapped once, so the segments are
// recycled.
func (b *storeBench) writes(ctx context.Context, o *openStore) error {
	m := newMaker(o.capacity() / 4)
	if _, err := o.run(ctx, load{depth: 32, count: int(b.cfg.StoreBytes / 4096), next: m.randomWrite}); err != nil {
		return err
	}
	for _, l := range []struct {
		name        string
		load        load
		least, most float64
	}{
		{"4k random write, depth 32", load{depth: 32, next: m.randomWrite}, 100000, 5},
		{"4k random write, depth 1", load{depth: 1, next: m.randomWrite}, 0, 15},
		{"4k write + flush, depth 32", load{depth: 32, flush: true, next: m.randomWrite}, 60000, 0},
	} {
		runs, err := b.repeat(ctx, o, l.load, b.cfg.Rounds)
		if err != nil {
			return err
		}
		b.rate(l.name, runs, l.least, l.most)
	}
	return nil
}

// flushes compares one write and one flush at a time with the raw disk.
func (b *storeBench) flushes(ctx context.Context, o *openStore) error {
	path, err := b.bareFile(bareBytes)
	if err != nil {
		return err
	}
	m := newMaker(o.capacity() / 4)
	if _, err := o.run(ctx, load{depth: 32, count: int(b.cfg.StoreBytes / 4096), next: m.randomWrite}); err != nil {
		return err
	}
	run := func() (pair, error) {
		r, err := o.run(ctx, load{depth: 1, flush: true, each: b.cfg.Each, next: m.randomWrite})
		return r.pair(), err
	}
	if _, err := run(); err != nil { // the next segment will be one for flushed writes
		return err
	}
	ps, err := b.pairs(run, func() (float64, error) { return b.bare(ctx, path, "randwrite", "4k", 1, "--fdatasync=1") })
	if err != nil {
		return err
	}
	b.against("4k write + flush, depth 1", "/s", ps, 0.8)
	return nil
}

// reads measures reads from the read cache and from the disk.
func (b *storeBench) reads(ctx context.Context, o *openStore) error {
	path, err := b.bareFile(b.cfg.StoreBytes)
	if err != nil {
		return err
	}
	m := newMaker(o.capacity() / bigBlocks * bigBlocks)
	if err := o.fill(ctx, m); err != nil {
		return err
	}
	warm := newMaker(m.blocks / 8 / bigBlocks * bigBlocks)
	if err := o.cacheAll(ctx, warm, 0); err != nil {
		return err
	}
	for _, depth := range []int{32, 1} {
		runs, err := b.repeat(ctx, o, load{depth: depth, next: warm.randomRead}, b.cfg.Rounds)
		if err != nil {
			return err
		}
		b.rate(fmt.Sprintf("4k random read, warm, depth %d", depth), runs, 0, 3)
	}
	if err := o.reopen(storeCaches{}); err != nil {
		return err
	}
	for _, depth := range []int{32, 1} {
		ps, err := b.pairs(func() (pair, error) {
			r, err := o.run(ctx, load{depth: depth, each: b.cfg.Each, next: m.randomRead, onLoop: true})
			return r.pair(), err
		}, func() (float64, error) { return b.bare(ctx, path, "randread", "4k", depth) })
		if err != nil {
			return err
		}
		b.against(fmt.Sprintf("4k random read, cold, depth %d", depth), "/s", ps, 0.8)
	}
	return nil
}

// cacheAll reopens the store with a read cache, and reads all of m's blocks into it.
func (o *openStore) cacheAll(ctx context.Context, m *requestMaker, indexBytes int64) error {
	err := o.reopen(storeCaches{index: indexBytes, read: 2 * uint64(m.blocks) * ids.BlockSize})
	for pass := 0; pass < 2 && err == nil; pass++ { // the cache takes a block at its second read
		m.at = 0
		_, err = o.run(ctx, load{depth: 4, count: m.blocks / bigBlocks, next: m.bigRead})
	}
	return err
}

// missIndexBytes holds an eighth of the index that misses uses.
const missIndexBytes = 256 << 10

// indexEntryBytes is the memory for one block in a page of the index.
const indexEntryBytes = 17

// misses measures the extra CPU time of a read whose index page is not in memory.
func (b *storeBench) misses(ctx context.Context, o *openStore) error {
	m := newMaker(8 * missIndexBytes / indexEntryBytes / bigBlocks * bigBlocks)
	if m.blocks > o.capacity() {
		return fmt.Errorf("a store of %d MiB is too small to cause index cache misses", b.cfg.StoreBytes>>20)
	}
	if err := o.fill(ctx, m); err != nil {
		return err
	}
	if err := o.cacheAll(ctx, m, 0); err != nil {
		return err
	}
	reads := load{depth: 1, next: m.randomRead}
	hits, err := b.repeat(ctx, o, reads, b.cfg.Rounds+1)
	if err != nil {
		return err
	}
	if err := o.cacheAll(ctx, m, missIndexBytes); err != nil {
		return err
	}
	misses, err := b.repeat(ctx, o, reads, b.cfg.Rounds+1)
	if err != nil {
		return err
	}
	perMiss := (median(pick(misses[1:], loadResult.cpuUs)) - median(pick(hits[1:], loadResult.cpuUs))) * 8 / 7
	b.add(StoreFigure{Name: fmt.Sprintf("index page fetched, %d of %d KiB in memory", missIndexBytes>>10, 8*missIndexBytes>>10), Value: perMiss, Unit: "µs of CPU", Met: true})
	return nil
}

// sequential measures 1 MiB writes, and 1 MiB reads after random overwrites.
func (b *storeBench) sequential(ctx context.Context, o *openStore) error {
	path, err := b.bareFile(bareBytes)
	if err != nil {
		return err
	}
	m := newMaker(o.capacity() / 3 / bigBlocks * bigBlocks)
	for range 5 { // wrap the log, so that segments are already written, like the raw file
		if err := o.fill(ctx, m); err != nil {
			return err
		}
	}
	ps, err := b.pairs(func() (pair, error) {
		start, cpu := time.Now(), ownCPU()
		err := o.fill(ctx, m)
		return pair{own: float64(m.blocks) / 256 / time.Since(start).Seconds(), cpu: float64((ownCPU() - cpu).Microseconds()) / float64(m.blocks/bigBlocks)}, err
	}, func() (float64, error) { return b.bare(ctx, path, "write", "1M", 4, "--end_fsync=1") })
	if err != nil {
		return err
	}
	b.against("1 MiB sequential write, flushed", "MiB/s", ps, 0.7)
	if _, err := o.run(ctx, load{depth: 32, count: 2 * m.blocks, next: m.randomWrite}); err != nil {
		return err
	}
	if err := o.settle(ctx); err != nil {
		return err
	}
	m.at = 0
	scan, err := o.run(ctx, load{depth: 4, count: m.blocks / bigBlocks, next: m.bigRead, onLoop: true})
	if err != nil {
		return err
	}
	// A log keeps the blocks in the order of their writes, so the first scan is a series of random reads. The
	// disk's rate for those is its baseline. No store with a log could come near the disk's sequential rate.
	random, err := b.bare(ctx, path, "randread", "4k", 32)
	if err != nil {
		return err
	}
	b.against("1 MiB sequential read after random overwrites", "MiB/s", []pair{{scan.perS(), scan.cpuUs(), random / bigBlocks}}, 0.7)
	return nil
}

// settleMaxWait bounds the wait for compaction.
const settleMaxWait = 2 * time.Minute

// settle waits until background compaction has stopped.
func (o *openStore) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleMaxWait)
	defer cancel()
	for last, calm := o.Usage().CopiedBytes, 0; calm < 20; {
		if err := linux.Sleep(ctx, stepEvery); err != nil {
			return err
		}
		if now := o.Usage().CopiedBytes; now != last {
			last, calm = now, 0
		} else {
			calm++
		}
	}
	return nil
}

// sustained overwrites a full store many times at random.
func (b *storeBench) sustained(ctx context.Context, o *openStore) error {
	m := newMaker((o.capacity() - bigBlocks) / bigBlocks * bigBlocks)
	empty, err := o.run(ctx, load{depth: 32, count: m.blocks / 4, next: m.randomWrite})
	if err != nil {
		return err
	}
	if err := o.fill(ctx, m); err != nil {
		return err
	}
	before := o.Usage()
	full, err := o.run(ctx, load{depth: 32, count: b.cfg.Overwrites * m.blocks, next: m.randomWrite})
	if err != nil {
		return err
	}
	after := o.Usage()
	amp := float64(written(after)-written(before)) / (float64(full.ops) * 4096)
	b.add(StoreFigure{Name: "write amplification, full store overwritten", Value: amp, Unit: "×", CPUUs: full.cpuUs(), Target: "≤ 2.5", Met: amp <= 2.5})
	b.add(StoreFigure{Name: "IOPS when full, against an empty store", Value: full.perS(), Unit: "/s", CPUUs: full.cpuUs(), Bare: empty.perS(), Ratio: full.perS() / empty.perS(),
		Target: "≥ 0.25 of baseline", Met: full.perS() >= empty.perS()/4})
	stall := float64(full.longest.Microseconds()) / 1000
	b.add(StoreFigure{Name: "longest write when full", Value: stall, Unit: "ms", Target: "≤ 200", Met: stall <= 200})
	return nil
}

// readyLine is printed by the victim process when it is ready to be killed.
const readyLine = "filled"

// recovery times opening a store whose process was killed with SIGKILL while overwriting it.
func (b *storeBench) recovery(ctx context.Context) (err error) {
	path := b.path("recovery")
	defer func() { err = errors.Join(err, os.RemoveAll(path), os.RemoveAll(path+"-pages")) }()
	cmd := exec.CommandContext(ctx, b.cfg.Bin, "bench", "store-victim", path, strconv.FormatInt(b.cfg.KillBytes, 10))
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	line, err := bufio.NewReader(out).ReadString('\n')
	if err == nil && line != readyLine+"\n" {
		err = fmt.Errorf("unexpected output from the process that fills the store: %q", line)
	}
	err = errors.Join(err, cmd.Process.Kill())
	var exit *exec.ExitError
	if werr := cmd.Wait(); werr != nil && !errors.As(werr, &exit) {
		err = errors.Join(err, werr)
	}
	if err != nil {
		return err
	}
	start, cpu := time.Now(), ownCPU()
	o, err := runStore(path, storeCaches{})
	if err != nil {
		return err
	}
	took, used := time.Since(start), ownCPU()-cpu
	u := o.Usage()
	if err := o.close(); err != nil {
		return err
	}
	if u.Note != "" {
		return fmt.Errorf("after the kill: %s", u.Note)
	}
	name := fmt.Sprintf("opening %d MiB after kill -9, %d MiB of log behind the checkpoint", u.LiveBytes>>20, u.ReplayedBytes>>20)
	b.add(StoreFigure{Name: name, Value: took.Seconds(), Unit: "s", CPUUs: float64(used.Microseconds()), Target: "< 2", Met: took < 2*time.Second})
	return nil
}

// RunStoreVictim fills a store with size bytes, overwrites part of it, prints readyLine, and keeps
// writing until it is killed.
func RunStoreVictim(ctx context.Context, path string, size int64) error {
	b := &storeBench{dir: ""}
	o, err := b.makeStore(path, size/3*4+size/8+(256<<20), 0)
	if err != nil {
		return err
	}
	m := newMaker(int(size / 4096 / bigBlocks * bigBlocks))
	if m.blocks > o.capacity() {
		return errors.Join(fmt.Errorf("the store holds %d blocks, but %d must be written", o.capacity(), m.blocks), o.remove())
	}
	if err := o.fill(ctx, m); err != nil {
		return err
	}
	go o.flushAlways(ctx)
	if _, err := o.run(ctx, load{depth: 32, count: m.blocks / 4, next: m.randomWrite}); err != nil {
		return err
	}
	if _, err := fmt.Println(readyLine); err != nil {
		return err
	}
	_, err = o.run(ctx, load{depth: 32, each: time.Hour, next: m.randomWrite})
	return errors.Join(err, o.close())
}

// flushAlways flushes twice a second, like a gateway's background flush.
func (o *openStore) flushAlways(ctx context.Context) {
	for ; ctx.Err() == nil; linux.Sleep(ctx, time.Second/2) {
		_, err := o.run(ctx, load{depth: 1, count: 1, next: func(q *wire.Request) { *q = wire.Request{ID: q.ID, Kind: wire.Flush, Volume: volumeID} }})
		if err != nil {
			return // the load reports the same error
		}
	}
}
