// This file reports which drives the stores are on, and how healthy those are.

package host

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	healthEvery  = 10 * time.Minute
	describeWait = 2 * time.Second
	identifyWait = 10 * time.Second
)

// driveHealth returns the last report for each of the store's drives, or nil.
func (s *hostStore) driveHealth() []*pb.DiskHealth {
	if reports := s.health.Load(); reports != nil {
		return *reports
	}
	return nil
}

// disk describes the store's disk. smartctl knows some serial numbers that the kernel does not.
func (s *hostStore) disk() *pb.Disk {
	drives := slices.Clone(s.drives)
	for i, report := range s.driveHealth() {
		drives[i].Serial = cmp.Or(drives[i].Serial, report.Serial)
	}
	return drive.Describe(s.Path(), drives)
}

// identify is disk for a path that has no store yet. It does not wait long for smartctl.
func (h *Host) identify(ctx context.Context, path string) *pb.Disk {
	asked := make(chan []drive.Drive, 1)
	go func() {
		drives := drive.Under(path)
		for i, d := range drives {
			if d.Serial == "" {
				drives[i].Serial = d.Health(ctx, h.cfg.Smartctl).GetSerial()
			}
		}
		asked <- drives
	}()
	select {
	case drives := <-asked:
		return drive.Describe(path, drives)
	case <-time.After(identifyWait):
		return drive.Describe(path, drive.Under(path))
	}
}

// watchDrives keeps the health of the drives and the metadata's descriptions current.
func (h *Host) watchDrives(ctx context.Context) {
	for ; ctx.Err() == nil; linux.Sleep(ctx, linux.UntilNext(probeEvery)) {
		for _, s := range h.inUse.all() {
			h.checkPath(s)
			// The name of a failed store's device may be another drive's by now.
			if time.Since(s.checked) >= healthEvery && stopped(s) == "" && s.checking.CompareAndSwap(false, true) {
				s.checked = time.Now()
				go s.checkDrives(ctx, h.cfg.Smartctl) // on a hung drive, smartctl cannot be ended
			}
			if s.described.Load() != s.Usage().CapacityBytes {
				h.describe(ctx, s)
			}
		}
	}
}

// checkDrives reads the health of the store's drives. A drive that no longer answers keeps its
// warning.
func (s *hostStore) checkDrives(ctx context.Context, program string) {
	defer s.checking.Store(false)
	var reports []*pb.DiskHealth
	last, was := s.driveHealth(), s.disk()
	for i, d := range s.drives {
		report := d.Health(ctx, program)
		if report == nil {
			s.health.Store(nil)
			return
		}
		if last != nil && report.State == "unknown" {
			if report.Serial = last[i].Serial; last[i].State == "warning" || last[i].State == "failing" {
				report = last[i]
			}
		}
		reports = append(reports, report)
	}
	if s.health.Store(&reports); !proto.Equal(was, s.disk()) {
		s.described.Store(0)
	}
}

// describe records a store's disk and capacity in the metadata. If that fails, watchDrives repeats it.
func (h *Host) describe(ctx context.Context, s *hostStore) {
	ctx, cancel := context.WithTimeout(ctx, describeWait)
	defer cancel()
	id, capacity := s.ID(), s.Usage().CapacityBytes
	s.described.Store(capacity) // first, so that a change meanwhile is not lost
	op := &pb.DescribeStore{Store: id[:], Disk: s.disk(), CapacityBytes: capacity}
	if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_DescribeStore{DescribeStore: op}}); err != nil {
		s.described.Store(0)
		h.log.Debug("cannot record a store's disk; will retry", "store", id.Short(), "err", err)
	}
}

// diskMetrics emits the identity and the health of a store's disk.
func (s *hostStore) diskMetrics(emit func(prometheus.Metric)) {
	id, d := s.ID().Short(), s.disk()
	emit(metrics.DiskInfo.Of(1, id, d.Path, d.Model, d.Serial))
	for _, r := range s.driveHealth() {
		if r.State != "unknown" {
			emit(metrics.DiskOK.Of(metrics.Yes(r.State == "ok"), id, r.Device))
		}
		for family, value := range map[metrics.Family]*int64{metrics.DiskTemperature: r.TemperatureCelsius, metrics.DiskErrors: r.MediaErrors} {
			if value != nil {
				emit(family.Of(float64(*value), id, r.Device))
			}
		}
		if r.WearPercent != nil {
			emit(metrics.DiskWear.Of(float64(*r.WearPercent)/100, id, r.Device))
		}
	}
}
