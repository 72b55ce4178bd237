// This file starts and loads the stores of `cairn bench index`.

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sort"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testbed"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	indexFullPercent  = 70
	maxOverwriteSteps = 20 // enough to fill the disk in steps of an eighth of the data
	memoryPollEvery   = 200 * time.Millisecond
)

// An indexSide is a cluster of one host, with one store and one full volume.
type indexSide struct {
	*deployment
	cfg                   Config
	sizeBytes, cacheBytes uint64
	samples               map[string][]indexSample // by phase
	peakBytes             float64                  // of the index's memory
	steadyFree            float64                  // free segments under continuous overwrites
	fullness              float64
}

type indexSample struct {
	sample
	log, index, system float64 // bytes written there, per byte of the guest
	firstReadMs        float64
}

// diskFor returns the size of a disk whose store is indexFullPercent full with so much data.
func diskFor(dataBytes uint64) uint64 {
	return uint64(sort.Search(4*maxIndexSize>>20, func(mib int) bool {
		capacity, err := store.Format{}.Capacity(int64(mib) << 20)
		return err == nil && capacity*indexFullPercent >= dataBytes*100
	})) << 20
}

func (s *indexSide) start(ctx context.Context, bed *testbed.Bed) (err error) {
	build := twin{name: fmt.Sprintf("%s with %d KiB for the index", ids.FormatSize(s.sizeBytes), s.cacheBytes>>10), bin: s.cfg.Bin}
	s.cfg.talk("starting %s", build.name)
	if s.deployment, err = deploy(ctx, bed, build, hardware{alone: true, disks: 1, diskBytes: diskFor(s.sizeBytes), indexCache: s.cacheBytes}); err == nil {
		err = errors.Join(s.add(ctx, s.sizeBytes, "--replicas", "1"), s.logInForMetrics(ctx))
	}
	return labelled(build.name, err)
}

// fill writes every block once, in random order. Each index page gets 32 pieces, which are too many for
// its compact form. It then reads from every page, because writes do not bring pages into the cache.
func (s *indexSide) fill(ctx context.Context) error {
	if _, err := s.run(ctx, job{name: "fill", rw: "randwrite", block: "16k", depth: 32, once: true}, 0); err != nil {
		return err
	}
	_, err := s.run(ctx, deepReads, 0, fmt.Sprint("--io_size=", s.sizeBytes/16)) // eight times for each page
	return err
}

// writeFreeSpace writes so little that the log does not wrap in all rounds together.
func (s *indexSide) writeFreeSpace(ctx context.Context) (indexSample, error) {
	j := deepWrites
	j.once = true
	return s.run(ctx, j, s.cfg.Each, fmt.Sprint("--io_size=", max(ids.BlockSize, s.sizeBytes/2/uint64(s.cfg.Rounds))))
}

// read needs no eviction, because stores bypass the page cache.
func (s *indexSide) read(ctx context.Context) (indexSample, error) {
	return s.run(ctx, deepReads, s.cfg.Each)
}

// wrapLog overwrites blocks until the log has taken a quarter more than the disk holds.
func (s *indexSide) wrapLog(ctx context.Context) error {
	goal := 1.25 * float64(diskFor(s.sizeBytes))
	return s.overwriteUntil(ctx, s.sizeBytes/8, func(m map[string]float64) bool {
		s.steadyFree = m["store_free_segments"]
		return m["store_log_bytes_total"] >= goal
	})
}

// overwrite first uses up the segments that compaction has freed while the store rested.
func (s *indexSide) overwrite(ctx context.Context) (indexSample, error) {
	err := s.overwriteUntil(ctx, s.sizeBytes/32, func(m map[string]float64) bool { return m["store_free_segments"] <= s.steadyFree+1 })
	if err != nil {
		return indexSample{}, err
	}
	return s.run(ctx, deepWrites, s.cfg.Each)
}

// overwriteUntil writes stepBytes at a time, until done accepts the host's metrics or for maxOverwriteSteps.
func (s *indexSide) overwriteUntil(ctx context.Context, stepBytes uint64, done func(map[string]float64) bool) error {
	for range maxOverwriteSteps {
		if m, err := s.observe(ctx); err != nil || done(m) {
			return err
		}
		if _, err := s.run(ctx, deepWrites, 0, fmt.Sprint("--io_size=", stepBytes)); err != nil {
			return err
		}
	}
	return nil
}

// run runs a job, and watches the index's memory meanwhile. It does not wait for the store to become
// idle, because compaction goes on slowly for minutes.
func (s *indexSide) run(ctx context.Context, j job, d time.Duration, options ...string) (x indexSample, err error) {
	j.finalFlush, j.options = j.writes(), append(options, newOffsets)
	before, err := s.counters(ctx)
	if err != nil {
		return x, err
	}
	err = traffic.Beside(ctx, func(running context.Context) error {
		for linux.Sleep(running, memoryPollEvery) == nil {
			if _, err := s.observe(ctx); err != nil {
				return err
			}
		}
		return nil
	}, func() (err error) {
		x.sample, err = runFio(ctx, j, s, s.sizeBytes, d)
		return err
	})
	if err != nil {
		return x, err
	}
	after, err := s.counters(ctx)
	x.IndexMisses = (after.IndexMisses - before.IndexMisses) / x.IOs
	bytes := x.IOs * ids.BlockSize
	x.log, x.index, x.system = (after.log-before.log)/bytes, (after.index-before.index)/bytes, (after.system-before.system)/bytes
	return x, err
}

// observe returns the host's metrics, and records its gauges.
func (s *indexSide) observe(ctx context.Context) (map[string]float64, error) {
	m, err := s.metrics(ctx)
	s.peakBytes, s.fullness = max(s.peakBytes, m["store_index_bytes"]), float64(s.sizeBytes)/m["store_capacity_bytes"]
	return m, err
}

// counters returns a sample with totals.
func (s *indexSide) counters(ctx context.Context) (indexSample, error) {
	m, err := s.observe(ctx)
	system, systemErr := writtenToDiskOf(testbed.Dir)
	return indexSample{IndexMisses: m[missesMetric],
		log: m["store_log_bytes_total"], index: m["store_index_written_bytes_total"], system: system}, errors.Join(err, systemErr)
}

// writtenToDiskOf syncs a directory's file system, and returns the bytes that its device has taken.
func writtenToDiskOf(dir string) (float64, error) {
	var st unix.Stat_t
	if err := errors.Join(syncFileSystem(dir), unix.Stat(dir, &st)); err != nil {
		return 0, err
	}
	text, err := os.ReadFile(fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(st.Dev), unix.Minor(st.Dev)))
	if err != nil {
		return 0, err
	}
	const writtenSectors = 6
	sectors, err := strconv.ParseFloat(strings.Fields(string(text))[writtenSectors], 64)
	return 512 * sectors, err
}

// kill kills the host while writes are in flight, and starts it as soon as it has exited.
func (s *indexSide) kill(ctx context.Context) (x indexSample, err error) {
	host, write := s.Daemon(gatewayHost), randomWrite(int64(s.sizeBytes), ids.BlockSize)
	dev, err := nbdclient.Dial(ctx, s.uris[0], nil)
	if err != nil {
		return x, err
	}
	failed := make(chan error, 1)
	go func() {
		err := inParts(deepWrites.depth, deepWrites.depth, 1, func(int, int) (err error) {
			for err == nil {
				err = errors.Join(write(dev), ctx.Err())
			}
			return err
		})
		failed <- errors.Join(err, dev.Close())
	}()
	select {
	case err := <-failed:
		return x, err
	case <-time.After(s.cfg.Each):
	}
	began := time.Now()
	if err := errors.Join(host.Stop(syscall.SIGKILL), host.Start()); err != nil {
		return x, err
	}
	<-failed // as expected
	read := request(func(dev *nbdclient.Client) error {
		_, err := dev.ReadAt(make([]byte, ids.BlockSize), 0)
		x.firstReadMs = inMs(time.Since(began))
		return err
	})
	wait := machines.Wait{Every: 5 * time.Millisecond, Timeout: startMaxWait, Logs: s.Tail}
	if err := wait.Until(ctx, "the volume can be read", func() error { return read.once(ctx, s.uris[0]) }); err != nil {
		return x, err
	}
	if err = host.WaitReady(ctx); err == nil {
		_, err = s.observe(ctx)
	}
	return x, err
}
