// This file measures what a large address space costs. A volume with one block in each page of a store's
// index has the chunks and pages of a full volume, but 1/128 of its data and entries. These fit in memory,
// so misses are left to index.go.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	defaultSpan       = 96 << 30
	spanStride        = 512 << 10 // what one index page covers
	firstReadTargetMs = 1500
)

var spanJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 0.75},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 0.6},
}

// SpanConfig holds the options of RunSpan.
type SpanConfig struct {
	Config
	SpanBytes uint64 // size of the large volume (96 GiB)
}

// SpanResult is what `cairn bench span -o json` prints.
type SpanResult struct {
	SpanBytes uint64      `json:"spanBytes"`
	Rates     TwinsResult `json:"rates"`
	// The time from a kill -9 of the volume's host until a read completes, in each round.
	FirstReadMs       []float64 `json:"firstReadMs"`
	SmallFirstReadMs  []float64 `json:"smallFirstReadMs"`
	FirstReadTargetMs float64   `json:"firstReadTargetMs"` // of the median
}

// sparseSide is a side with a large disk, of which all jobs use only the first block in each stride.
type sparseSide struct {
	side
	span uint64
}

// overrides returns fio's arguments that replace those of the job.
func (s *sparseSide) overrides(j job) []string {
	args := []string{"--bs=4k", "--iodepth=32", fmt.Sprint("--size=", s.span), fmt.Sprint("--io_size=", s.span/spanStride*ids.BlockSize)}
	if strings.HasPrefix(j.rw, "rand") {
		return append(args, fmt.Sprint("--blockalign=", spanStride))
	}
	return append(args, fmt.Sprint("--rw=", j.rw, ":", spanStride-ids.BlockSize))
}

// RunSpan compares random I/O over a large volume with that over a small one, each in its own cluster.
func RunSpan(ctx context.Context, cfg SpanConfig) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	span := cmp.Or(cfg.SpanBytes, defaultSpan)
	if span < cfg.SizeBytes || span%spanStride != 0 {
		return status.Errorf(status.Invalid, "--span must be a multiple of 512K, and at least as large as --size (%s)", ids.FormatSize(cfg.SizeBytes))
	}
	b := &bench{cfg: cfg.Config, fullCost: true}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		stores := []string{"--store-size", fmt.Sprint(max(2*span, 64<<30))} // sparse files
		large, err := startCairn(ctx, b.cfg, filepath.Join(dir, "large"), twin{name: "large volume", args: stores}, span)
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, large.close()) }()
		small, err := startCairn(ctx, b.cfg, filepath.Join(dir, "small"), twin{name: "small volume", args: stores}, cfg.SizeBytes)
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, small.close()) }()
		return b.compareSpans(ctx, large, small, span)
	})
}

func (b *bench) compareSpans(ctx context.Context, large, small *cairnSide, span uint64) (*SpanResult, error) {
	sparse := &sparseSide{large, span}
	if err := b.rounds(ctx, []side{sparse, small}, spanJobs); err != nil {
		return nil, err
	}
	r := &SpanResult{SpanBytes: span, FirstReadTargetMs: firstReadTargetMs, Rates: b.twinsResult("a span of "+ids.FormatSize(span), "a small volume", spanJobs)}
	for round := range b.cfg.Rounds {
		b.cfg.talk("round %d of %d: first read after a kill", round+1, b.cfg.Rounds)
		slow, err := b.firstRead(ctx, sparse, large)
		if err != nil {
			return nil, err
		}
		fast, err := b.firstRead(ctx, small, small)
		if err != nil {
			return nil, err
		}
		r.FirstReadMs, r.SmallFirstReadMs = append(r.FirstReadMs, inMs(slow)), append(r.SmallFirstReadMs, inMs(fast))
	}
	return r, nil
}

// firstRead kills the volume's host after a run of writes, and returns the time until a read completes.
func (b *bench) firstRead(ctx context.Context, s side, c *cairnSide) (time.Duration, error) {
	if _, err := runFio(ctx, spanJobs[0], s, b.cfg.SizeBytes, b.cfg.Each); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := c.Kill(gatewayHost); err != nil {
		return 0, err
	}
	dev, err := nbdclient.Dial(ctx, c.uris[0], nil) // waits in the socket's backlog
	if err != nil {
		return 0, err
	}
	_, err = dev.ReadAt(make([]byte, ids.BlockSize), 0)
	took := time.Since(began)
	if err := errors.Join(err, dev.Close(), c.WaitInSync(ctx, volumeName)); err != nil {
		return 0, err
	}
	_, err = awaitIdle(ctx, s)
	return took, err
}

func (r *SpanResult) table() string {
	ms := median(r.FirstReadMs)
	return r.Rates.table() + fmt.Sprintf("\nfirst read after a kill -9 of the host: %.0f ms (each: %s), %.0f ms with the small volume; target ≤ %.0f ms: %s\n",
		ms, list(r.FirstReadMs), median(r.SmallFirstReadMs), r.FirstReadTargetMs, met(ms <= r.FirstReadTargetMs))
}
