package clusterops

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
)

// An overview reads every volume. With more than maxSampledVolumes, it costs too much to compute one
// for nobody, and sampling stops for samplePause.
const (
	maxSampledVolumes = 50_000
	samplePause       = time.Hour
)

// OverviewSampler computes the overview of a cluster with many hosts ahead of time, so that the
// console's first screen need not wait for it.
type OverviewSampler struct {
	resume time.Time // used only by Sample
	last   atomic.Pointer[overviewSample]
}

type overviewSample struct {
	Overview
	at time.Time // of its oldest information
}

// Sample computes an overview from the host reports that Activity has just collected. It must not be
// called concurrently.
func (o *OverviewSampler) Sample(ctx context.Context, s ClusterService, past *history.Log) {
	var sample *overviewSample
	defer func() { o.last.Store(sample) }()
	heard := s.recentReports()
	if heard == nil || time.Now().Before(o.resume) {
		return
	}
	w, err := s.statusFrom(ctx, heard)
	if ctx.Err() != nil || err == nil && len(w.Volumes) > maxSampledVolumes {
		o.resume = time.Now().Add(samplePause)
	}
	if err == nil {
		sample = &overviewSample{*overviewOf(w, past), heard.At}
	}
}

// Drop forgets the last sample, because the cluster could not be read since.
func (o *OverviewSampler) Drop() { o.last.Store(nil) }

// Recent returns the last sample, or nil if there is no recent one.
func (o *OverviewSampler) Recent() *Overview {
	sample := o.last.Load()
	if sample == nil || time.Since(sample.at) >= maxReportAge {
		return nil
	}
	out := sample.Overview
	out.AgeMs = time.Since(sample.at).Milliseconds()
	return &out
}
