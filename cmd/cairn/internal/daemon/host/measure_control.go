// This file runs the loads of `cairn bench cluster`.

package host

import (
	"context"
	"errors"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/measure"
	"github.com/cairnstore/cairn/meta/access"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// MeasureVolume implements pb.HostControlServer.
func (c *control) MeasureVolume(ctx context.Context, r *pb.MeasureVolumeRequest) (*pb.MeasureVolumeReply, error) {
	if r.Volume == "" {
		return &pb.MeasureVolumeReply{}, nil
	}
	f, err := c.h.measure(ctx, r)
	if err != nil {
		return &pb.MeasureVolumeReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	us := func(d time.Duration) uint64 { return uint64(d.Microseconds()) }
	rep := &pb.MeasureVolumeReply{MedianUs: us(f.Small.Median), P99Us: us(f.Small.P99), FlushMedianUs: us(f.Flush.Median), FlushP99Us: us(f.Flush.P99),
		BytesPerSecond: f.BytesPerSecond}
	for _, s := range c.h.inUse.all() {
		if s.is(r.KindOf) {
			rep.DiskKind = drive.KindOf(s.Path())
		}
	}
	return rep, nil
}

// measure attaches a volume for the duration of a load, which reaches it through the NBD socket, as a guest does.
func (h *Host) measure(ctx context.Context, r *pb.MeasureVolumeRequest) (f measure.Figures, err error) {
	task := access.CallingTask(ctx) // taskUnary has checked that it owns the volume
	if task == nil {
		return f, status.Errorf(status.Permission, "a measurement overwrites its volume, so only the task that has created %s may ask for one", r.Volume)
	}
	loan, err := h.gw.BorrowFor(ctx, r.Volume, "cairn bench cluster", task)
	if err != nil {
		return f, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lendWait)
		defer cancel()
		err = errors.Join(err, h.gw.Return(ctx, loan))
	}()
	if _, err := h.gw.Serve(ctx, loan.Volume, loan); err != nil {
		return f, err
	}
	dev, err := nbdclient.Dial(ctx, h.uri(r.Volume), nil)
	if err != nil {
		return f, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	defer context.AfterFunc(ctx, func() { dev.Cut(ctx.Err()) })()
	load := measure.New(dev, time.Duration(r.EachMs)*time.Millisecond, r.Paced)
	if r.Reads {
		return load.Reads(ctx)
	}
	return load.Writes(ctx)
}
