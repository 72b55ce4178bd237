// This file defines the cases of `cairn bench cases`.

package bench

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

var benchCases = slices.Concat([]benchCase{
	{name: "neighbour", figure: "p99 of 500 writes of 16k a second in ms, beside a busy database ÷ alone",
		prepare: (*caseRun).twoVolumes, measure: (*caseRun).neighbour},
	{name: "stream", figure: "commits a second, beside a stream of 1M writes ÷ alone",
		prepare: (*caseRun).twoVolumes, measure: (*caseRun).stream},
	{name: "commit", figure: "median latency in ms with 1 ms of delay, commit ÷ write",
		delay: time.Millisecond, hardware: inMemory,
		prepare: (*caseRun).smallVolume, measure: (*caseRun).commit},
	{name: "wide", figure: "commits a second to one chunk, of a volume on many stores ÷ on three",
		hardware: hardware{disks: 8, filesIn: testbed.MemoryDir, diskBytes: 1 << 30},
		prepare:  (*caseRun).narrowAndWideVolume, measure: (*caseRun).wide},
	{name: "reads", figure: "uncached 4k random reads a second, at depth 32 ÷ depth 1",
		prepare: (*caseRun).twoVolumes, measure: (*caseRun).reads},
	{name: "scan", figure: "MiB/s of a repeated, uncached scan on a busy store, after random writes ÷ before",
		prepare: (*caseRun).twoVolumes, measure: func(r *caseRun, ctx context.Context) (contrast, error) { return r.scan(ctx, true) }},
	{name: "first-scan", figure: "MiB/s of the first uncached scan on a busy store, after random writes ÷ before",
		prepare: (*caseRun).twoVolumes, measure: func(r *caseRun, ctx context.Context) (contrast, error) { return r.scan(ctx, false) }},
	{name: "unaligned", figure: "sequential 4k writes a second with 0.5 ms of delay, from sector 63 ÷ aligned",
		delay:   500 * time.Microsecond,
		prepare: (*caseRun).twoVolumes, measure: (*caseRun).unaligned},
	{name: "light", figure: "CPU µs per write, 40 volumes with 25 writes a second each ÷ one at depth 32",
		hardware: manyLoops, prepare: (*caseRun).manyVolumes, measure: (*caseRun).light},
	{name: "light-floor", figure: "CPU µs per write at 1,000 a second, on 40 volumes ÷ on the floor", most: 1.15, needsFloor: true, besideServer: true,
		hardware: manyLoops, prepare: (*caseRun).manyVolumesAndFloor, measure: (*caseRun).lightBesideFloor},
	{name: "kill", figure: "longest write in ms, after a kill -9 of a replica's host ÷ before",
		hardware: hardware{filesIn: testbed.Dir}, // where earlier releases use AIO too, which delays the end of a process
		prepare:  (*caseRun).smallVolume, measure: (*caseRun).kill},
}, referenceCases, compressorCases)

const (
	hotBytes = 4 << 20 // the written part of a small volume

	wideStores    = 16
	wideMaxChunks = 24
	wideFillBytes = 16 << 20 // in each chunk; enough to make placement prefer other stores

	lightVolumes   = 40
	lightRate      = 1000 // writes a second, of all volumes
	scanPauseRuns  = 10   // the time between two scans, in runs
	writesNearKill = 200
)

var (
	inMemory = hardware{filesIn: testbed.MemoryDir, diskBytes: 1 << 30}
	// manyLoops gives a host the event loops of a large machine.
	manyLoops = hardware{env: []string{"GOMAXPROCS=32"}}

	hotWrite    = randomWrite(hotBytes, ids.BlockSize)
	deepWrites  = job{name: "random writes", rw: "randwrite", block: "4k", depth: 32}
	deepReads   = job{name: "random reads", rw: "randread", block: "4k", depth: 32}
	singleReads = job{name: "random reads", rw: "randread", block: "4k", depth: 1}
	largeReads  = job{name: "sequential reads", rw: "read", block: "1M", depth: 4}
)

func (r *caseRun) addFilled(ctx context.Context, sizeBytes, filledBytes uint64) error {
	if err := r.add(ctx, sizeBytes); err != nil {
		return err
	}
	return fillDisk(ctx, r, len(r.uris)-1, filledBytes)
}

func (r *caseRun) smallVolume(ctx context.Context) error {
	return r.addFilled(ctx, databaseBytes, hotBytes)
}

// twoVolumes adds a full volume and a small one.
func (r *caseRun) twoVolumes(ctx context.Context) error {
	if err := r.addFilled(ctx, r.cfg.SizeBytes, r.cfg.SizeBytes); err != nil {
		return err
	}
	return r.smallVolume(ctx)
}

func (r *caseRun) neighbour(ctx context.Context) (contrast, error) {
	guest := job{name: "guest", rw: "randwrite", block: "16k", depth: 4, finalFlush: true, options: []string{"--rate_iops=500", newOffsets}}
	alone, err := runFio(ctx, guest, r, r.cfg.SizeBytes, r.cfg.Each)
	if err != nil {
		return contrast{}, err
	}
	var beside sample
	_, err = hotWrite.flushed().repeatDuring(ctx, r.uris[1], 0, func() (err error) {
		beside, err = runFio(ctx, guest, r, r.cfg.SizeBytes, r.cfg.Each)
		return err
	})
	return contrast{beside.P99Us / 1000, alone.P99Us / 1000}, err
}

func (r *caseRun) stream(ctx context.Context) (contrast, error) {
	db := &database{cairnSide: r.cairnSide, cfg: r.cfg}
	alone, err := db.busy(ctx)
	if err != nil {
		return contrast{}, err
	}
	var beside Commits
	rate, err := db.stream(ctx, func() (err error) { beside, err = db.busy(ctx); return err })
	if err != nil {
		return contrast{}, err
	}
	r.note = fmt.Sprintf("last stream: %.0f MiB/s", rate)
	_, err = awaitIdle(ctx, r)
	return contrast{beside.PerSecond, alone.PerSecond}, err
}

func (r *caseRun) commit(ctx context.Context) (contrast, error) {
	return r.besideWrites(ctx, hotWrite.flushed())
}

// besideWrites compares the median latency of a request with that of a write.
func (r *caseRun) besideWrites(ctx context.Context, q request) (contrast, error) {
	writes, err := hotWrite.repeatFor(ctx, r.uris[0], 0, r.cfg.Each)
	if err != nil {
		return contrast{}, err
	}
	others, err := q.repeatFor(ctx, r.uris[0], 0, r.cfg.Each)
	return contrast{median(others.Ms), median(writes.Ms)}, err
}

// narrowAndWideVolume grows the second volume until it has spread over wideStores.
func (r *caseRun) narrowAndWideVolume(ctx context.Context) error {
	if err := errors.Join(r.smallVolume(ctx), r.add(ctx, wideMaxChunks*ids.DefaultChunkBytes)); err != nil {
		return err
	}
	for chunk := range wideMaxChunks {
		if err := fillDisk(ctx, r, 1, wideFillBytes, fmt.Sprint("--offset=", chunk*ids.DefaultChunkBytes)); err != nil {
			return err
		}
		stores, err := r.placed(ctx, 1)
		if r.note = fmt.Sprintf("%d stores", len(stores)); err != nil || len(stores) >= wideStores {
			return err
		}
		if err := linux.Sleep(ctx, 500*time.Millisecond); err != nil { // placement learns of the data from heartbeats
			return err
		}
	}
	return nil
}

func (r *caseRun) wide(ctx context.Context) (contrast, error) {
	narrow, err := hotWrite.flushed().repeatFor(ctx, r.uris[0], 0, r.cfg.Each)
	if err != nil {
		return contrast{}, err
	}
	wide, err := hotWrite.flushed().repeatFor(ctx, r.uris[1], 0, r.cfg.Each)
	return contrast{wide.PerSecond, narrow.PerSecond}, err
}

// rate stores the requests a second of a job on the first disk of a side.
func (r *caseRun) rate(ctx context.Context, j job, on side, perSecond *float64) error {
	j.options = []string{newOffsets}
	s, err := runFio(ctx, j, on, r.cfg.SizeBytes, r.cfg.Each)
	*perSecond = s.IOPerS
	return err
}

func (r *caseRun) reads(ctx context.Context) (x contrast, err error) {
	err = uncached(ctx, r.devices, func() error {
		return errors.Join(r.rate(ctx, deepReads, r, &x.with), r.rate(ctx, singleReads, r, &x.without))
	})
	return x, err
}

// scan runs beside 500 reads a second. The first scan after the random writes shows the store what to
// defragment. If repeated is set, the second is measured.
func (r *caseRun) scan(ctx context.Context, repeated bool) (x contrast, err error) {
	scan := func(rate *float64) error {
		return uncached(ctx, r.devices, func() error {
			s, err := runFio(ctx, warmUp, r, r.cfg.SizeBytes, 0)
			*rate = s.IOPerS
			return err
		})
	}
	scatter, block := deepWrites, make([]byte, ids.BlockSize)
	scatter.once, scatter.finalFlush = true, true
	read := request(func(dev *nbdclient.Client) error { _, err := dev.ReadAt(block, 0); return err })
	_, err = read.repeatDuring(ctx, r.uris[1], 2*time.Millisecond, func() error {
		if err := scan(&x.without); err != nil {
			return err
		}
		if _, err := runFio(ctx, scatter, r, r.cfg.SizeBytes, 0); err != nil {
			return err
		}
		if err := scan(&x.with); err != nil || !repeated {
			return err
		}
		return errors.Join(linux.Sleep(ctx, scanPauseRuns*r.cfg.Each), scan(&x.with))
	})
	if err == nil { // the next round begins with contiguous data
		err = fillDisk(ctx, r, 0, r.cfg.SizeBytes)
	}
	if err == nil {
		_, err = awaitIdle(ctx, r)
	}
	return x, err
}

func (r *caseRun) unaligned(ctx context.Context) (contrast, error) {
	j, sizeBytes := job{name: "sequential writes", rw: "write", block: "4k", depth: 16}, r.cfg.SizeBytes-1<<20
	aligned, err := runFio(ctx, j, r, sizeBytes, r.cfg.Each)
	if err != nil {
		return contrast{}, err
	}
	j.options = []string{fmt.Sprint("--offset=", 63*512)}
	unaligned, err := runFio(ctx, j, r, sizeBytes, r.cfg.Each)
	return contrast{unaligned.IOPerS, aligned.IOPerS}, err
}

func (r *caseRun) manyVolumes(ctx context.Context) error {
	for disk := range lightVolumes {
		if err := r.add(ctx, databaseBytes); err != nil {
			return err
		}
		if err := hotWrite.flushed().once(ctx, r.uris[disk]); err != nil { // allocates the chunk
			return err
		}
	}
	return nil
}

// lightCost returns the CPU µs of a write, when the first disks of a side share lightRate.
func (r *caseRun) lightCost(ctx context.Context, on side, disks int) (float64, error) {
	j := job{name: "light load", rw: "randwrite", block: "4k", depth: 1, moreDisks: disks - 1,
		options: []string{fmt.Sprint("--rate_iops=", lightRate/disks), "--rate_process=poisson", newOffsets}}
	s, err := runFio(ctx, j, on, hotBytes, 2*r.cfg.Each) // longer, so that connecting counts for little
	return s.ServerCPUUs, err
}

func (r *caseRun) light(ctx context.Context) (contrast, error) {
	light, err := r.lightCost(ctx, r, lightVolumes)
	if err != nil {
		return contrast{}, err
	}
	deep, err := runFio(ctx, deepWrites, r, databaseBytes, r.cfg.Each)
	return contrast{light, deep.ServerCPUUs}, err
}

func (r *caseRun) manyVolumesAndFloor(ctx context.Context) error {
	floor, err := startFloor(ctx, floorProgram(r.cfg.Bin), filepath.Join(r.dir, "floor"), []uint64{databaseBytes})
	if err != nil {
		return err
	}
	r.reference = floor
	r.bed.Defer(floor.close)
	return r.manyVolumes(ctx)
}

func (r *caseRun) lightBesideFloor(ctx context.Context) (x contrast, err error) {
	if x.with, err = r.lightCost(ctx, r, lightVolumes); err == nil {
		x.without, err = r.lightCost(ctx, r.reference, 1)
	}
	return x, err
}

// kill spares the victim's metadata node.
func (r *caseRun) kill(ctx context.Context) (x contrast, err error) {
	victim := r.Daemons(fault.KindHost)[replicas-1]
	longest := func(dev *nbdclient.Client, ms *float64) (err error) {
		for i := 0; i < writesNearKill && err == nil; i++ {
			began := time.Now()
			err = hotWrite(dev)
			*ms = max(*ms, inMs(time.Since(began)))
		}
		return errors.Join(err, dev.Flush())
	}
	err = request(func(dev *nbdclient.Client) error {
		return errors.Join(longest(dev, &x.without), victim.Signal(syscall.SIGKILL), longest(dev, &x.with))
	}).once(ctx, r.uris[0])
	if err := errors.Join(err, victim.Stop(syscall.SIGKILL)); err != nil {
		return x, err
	}
	if err := (cluster.Daemons{victim}).Start(ctx); err != nil {
		return x, err
	}
	return x, r.awaitVolumes(ctx, 0)
}
