// Package measure times the requests of `cairn bench cluster` on a scratch volume. The caller attaches
// the volume, and judges the figures.
package measure

import (
	"cmp"
	"context"
	"crypto/rand"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// VolumeBytes is the size of the part of a volume that is overwritten.
const VolumeBytes = 16 << 20

const (
	smallBytes  = 4 << 10
	largeBytes  = 1 << 20
	depth       = 4                  // of large requests
	cachedBytes = depth * largeBytes // are read again and again, so that they come from a store's memory

	minSteps      = 3
	maxSmallSteps = 100_000
	maxWritten    = 256 << 20 // by large writes, which leave garbage in the stores
	maxRead       = 16 << 30

	// A paced load works for at least burst, and then pauses for pauseFactor times as long as it has worked.
	burst       = 10 * time.Millisecond
	pauseFactor = 4
)

// Volume is a volume of at least VolumeBytes.
type Volume interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// Figures are the result of a load. Pauses do not count.
type Figures struct {
	Small          Latency // of a read, or of a write with its flush
	Flush          Latency
	BytesPerSecond uint64
}

// Latency describes the durations of requests.
type Latency struct{ Median, P99 time.Duration }

func latencyOf(took []time.Duration) Latency {
	slices.Sort(took)
	return Latency{took[len(took)/2], took[len(took)*99/100]}
}

// Load sends small requests one at a time, and then large ones in parallel.
type Load struct {
	volume Volume
	each   time.Duration
	paced  bool
	now    func() time.Duration
	sleep  func(context.Context, time.Duration) error
}

// New returns a load that sends each size of request for the time each.
func New(v Volume, each time.Duration, paced bool) *Load {
	return &Load{volume: v, each: each, paced: paced, now: linux.SinceBoot, sleep: linux.Sleep}
}

// Writes measures durable writes.
func (l *Load) Writes(ctx context.Context) (f Figures, err error) {
	data := make([]byte, largeBytes)
	rand.Read(data) // never fails
	stream := func(bytes int) error {
		if err := inParallel(bytes, func(_ int, off int64) error { return errorOf(l.volume.WriteAt(data, off)) }); err != nil {
			return err
		}
		return l.volume.Flush()
	}
	if err := stream(cachedBytes); err != nil { // the first write allocates the chunk
		return f, err
	}

	var flushes []time.Duration
	commits, err := l.repeat(ctx, maxSmallSteps, func() error {
		if _, err := l.volume.WriteAt(data[:smallBytes], int64(len(flushes)*smallBytes%cachedBytes)); err != nil {
			return err
		}
		began := l.now()
		err := l.volume.Flush()
		flushes = append(flushes, l.now()-began)
		return err
	})
	if err != nil {
		return f, err
	}

	step := VolumeBytes
	if l.paced { // a guest's flush may have to wait for one step
		step = cachedBytes
	}
	streams, err := l.repeat(ctx, maxWritten/step, func() error { return stream(step) })
	return Figures{latencyOf(commits), latencyOf(flushes), rate(step, streams)}, err
}

// Reads measures cached reads of what Writes has written.
func (l *Load) Reads(ctx context.Context) (f Figures, err error) {
	data := make([]byte, cachedBytes)
	stream := func() error {
		return inParallel(cachedBytes, func(lane int, off int64) error {
			return errorOf(l.volume.ReadAt(data[lane*largeBytes:][:largeBytes], off))
		})
	}
	for range 2 { // a cache may ignore the first read of a block
		if err := stream(); err != nil {
			return f, err
		}
	}
	reads, err := l.repeat(ctx, maxSmallSteps, func() error { return errorOf(l.volume.ReadAt(data[:smallBytes], 0)) })
	if err != nil {
		return f, err
	}
	streams, err := l.repeat(ctx, maxRead/cachedBytes, stream)
	return Figures{Small: latencyOf(reads), BytesPerSecond: rate(cachedBytes, streams)}, err
}

// repeat performs a step until the time is over, and returns how long each took.
func (l *Load) repeat(ctx context.Context, maxSteps int, step func() error) (took []time.Duration, err error) {
	var worked time.Duration // since the last pause
	for end := l.now() + l.each; len(took) < minSteps || len(took) < maxSteps && l.now() < end; {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		began := l.now()
		if err := step(); err != nil {
			return nil, err
		}
		d := l.now() - began
		took = append(took, d)
		if worked += d; l.paced && worked >= burst {
			if err := l.sleep(ctx, pauseFactor*worked); err != nil {
				return nil, err
			}
			worked = 0
		}
	}
	return took, nil
}

// inParallel covers the first bytes of a volume with large requests, in depth lanes.
func inParallel(bytes int, request func(lane int, off int64) error) error {
	var lanes sync.WaitGroup
	var errs [depth]error
	for lane := range depth {
		lanes.Go(func() {
			for off := lane * largeBytes; off < bytes && errs[lane] == nil; off += depth * largeBytes {
				errs[lane] = request(lane, int64(off))
			}
		})
	}
	lanes.Wait()
	return cmp.Or(errs[:]...)
}

// rate returns the bytes per second of steps that each have moved stepBytes.
func rate(stepBytes int, took []time.Duration) uint64 {
	var sum time.Duration
	for _, d := range took {
		sum += d
	}
	return uint64(float64(stepBytes) * float64(len(took)) / max(sum, 1).Seconds())
}

func errorOf(_ int, err error) error { return err }
