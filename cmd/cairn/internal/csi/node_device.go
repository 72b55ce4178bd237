// This file attaches and releases a node's devices, including those that kubelet will never ask to
// unstage.

package csi

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// withDeviceService calls f with a connection to this machine's device service.
func (d *driver) withDeviceService(ctx context.Context, f func(*device.Client) error) error {
	c, err := device.Dial(ctx, d.cfg.Device)
	if err != nil {
		return err
	}
	return errors.Join(f(c), c.Close())
}

// devices lists the volumes that are attached on this machine, and notes the faults of the device service.
func (d *driver) devices(ctx context.Context) (all []*pb.Device, err error) {
	ctx, cancel := context.WithTimeout(ctx, callWait)
	defer cancel()
	var faults error
	err = d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		if all = rep.GetDevices(); rep.GetDetail() != "" {
			faults = errors.New(strings.TrimSpace(rep.Detail))
		}
		return device.Answer(rep, err)
	})
	if d.faults.Note(retry.Work{Kind: noteNoService}, err); err == nil {
		d.faults.Remember(retry.Work{Kind: noteService}, faults)
	}
	return all, err
}

// attached returns a volume's attachment on this machine, or nil.
func (d *driver) attached(ctx context.Context, volume uint64) (*pb.Device, error) {
	all, err := d.devices(ctx)
	for _, v := range all {
		switch {
		case v.VolumeId != volume || strings.Contains(v.Volume, "@"): // a snapshot has its volume's id
		case v.State == device.Reattaching:
			return nil, status.Errorf(status.Unavailable, "the device service has restarted, and is still reattaching volume %d", volume)
		default:
			return v, nil
		}
	}
	return nil, err
}

func (d *driver) attach(ctx context.Context, r *pb.AttachDeviceRequest) (v *pb.Device, err error) {
	ctx, cancel := context.WithTimeout(ctx, callWait)
	defer cancel()
	err = d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.AttachDevice(ctx, r)
		v = rep.GetDevice()
		return device.Answer(rep, err)
	})
	if status.Of(err) == status.NotFound {
		err = fmt.Errorf("%w; check that the PersistentVolume belongs to this node's cairn cluster", err)
	}
	return v, err
}

// confirmed is like attached, but asks the cluster. The attachment then has the volume's current
// size, and is either still this node's or in the state device.Lost. Unless it is lost, the call
// fails for a handle of another cluster.
func (d *driver) confirmed(ctx context.Context, h handle) (*pb.Device, error) {
	// The device service of an earlier release would remove a lost device, even from under a raw target.
	if v, err := d.attached(ctx, h.volume); v == nil || v.State == device.Lost {
		return v, err
	}
	v, err := d.attach(ctx, &pb.AttachDeviceRequest{Volume: h.ref(), Refresh: true})
	if err == nil || status.Of(err) == status.NotFound {
		return v, err
	}
	if v, _ := d.attached(ctx, h.volume); v.GetState() == device.Lost { // otherwise the first error says more
		return v, nil
	}
	return nil, err
}

// usable reports whether an attachment has a block device that is not lost.
func usable(v *pb.Device) bool { return v.GetPath() != "" && v.State != device.Lost }

// release unmounts a volume's staging path and detaches its device. It refuses while a pod has the
// device: the kernel reuses device numbers, so a raw target would lead to the next volume attached.
func (d *driver) release(ctx context.Context, op *operation) error {
	v, err := d.attached(ctx, op.volume)
	if v == nil {
		return err
	}
	all, err := mountsOf(v.Path)
	if err != nil {
		return err
	}
	for _, m := range all {
		switch {
		case m.at == mountPoint(op.Staging):
		case v.State == device.Lost:
			return status.Errorf(status.Held, "this node has lost volume %d (%s), and its dead device is still mounted at %s: delete the pod that uses it", op.volume, v.Why, m.at)
		default:
			return status.Errorf(status.Held, "volume %d is still mounted at %s: it must be unpublished first", op.volume, m.at)
		}
	}
	if len(all) > 0 {
		if err := unmount(op.Staging); err != nil {
			return err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, callWait)
	defer cancel()
	return d.withDeviceService(ctx, func(c *device.Client) error {
		return device.Answer(c.DetachDevice(ctx, &pb.DetachDeviceRequest{Volume: v.Volume}))
	})
}

// settle releases a volume's device, and records that this is done.
func (d *driver) settle(ctx context.Context, op *operation) error {
	if err := d.release(ctx, op); err != nil {
		return err
	}
	return op.save(record{Staging: op.Staging, Staged: op.Staged})
}

// releaseEvery is the interval between searches for unwanted devices.
const releaseEvery = 10 * time.Second

// releaseUnwanted releases unwanted devices until ctx ends.
func (d *driver) releaseUnwanted(ctx context.Context) {
	for first := true; first || linux.Sleep(ctx, releaseEvery) == nil; first = false {
		files, _ := os.ReadDir(d.recordDir()) // it is missing until the first call
		var volumes []uint64
		for _, f := range files {
			if volume, err := strconv.ParseUint(f.Name(), 10, 64); err == nil {
				volumes = append(volumes, volume)
			}
		}
		all, err := d.devices(ctx)
		if err != nil {
			continue // nothing can be released without the service
		}
		for _, v := range all {
			if v.State == device.Lost && strings.HasPrefix(v.Volume, prefix) { // earlier releases kept no records
				volumes = append(volumes, v.VolumeId)
			}
		}
		for _, volume := range volumes {
			if _, err := d.start(ctx, volume, nil, d.releaseIfUnwanted); err != nil {
				d.cfg.Log.Warn("cannot check whether a device is still wanted", "volume", volume, "err", err)
				d.faults.Note(about(noteRelease, volume), err)
			}
		}
	}
}

// releaseIfUnwanted releases a device that is lost, was left by an unfinished call, or whose staging
// directory kubelet has removed.
func (d *driver) releaseIfUnwanted(ctx context.Context, op *operation) (err error) {
	defer func() {
		fault := err
		if status.Of(err) == status.Held { // kubelet has yet to unpublish it
			fault = nil
		}
		if d.faults.Note(about(noteRelease, op.volume), fault); fault != nil {
			d.cfg.Log.Warn("cannot check or release a device", "volume", op.volume, "err", err)
		}
	}()
	v, err := d.attached(ctx, op.volume)
	if err != nil {
		return err
	}
	at, err := mountAt(op.Staging)
	if err != nil {
		return err
	}
	if op.Staged && at == nil {
		if _, err := os.Lstat(op.Staging); errors.Is(err, os.ErrNotExist) {
			if err := op.save(record{Staging: op.Staging, Pending: true}); err != nil {
				return err
			}
		}
	}
	if !op.Pending && v.GetState() != device.Lost && !d.lostWhileIdle(ctx, op, v) {
		return nil
	}
	if err = d.settle(ctx, op); err == nil && v != nil {
		d.cfg.Log.Info("released an unwanted device", "volume", op.volume, "device", v.Path)
	}
	return err
}

// lostWhileIdle asks the cluster whether a staged device that no pod uses was fenced or deleted.
// Without I/O, its connection does not notice that.
func (d *driver) lostWhileIdle(ctx context.Context, op *operation, v *pb.Device) bool {
	all, err := mountsOf(v.GetPath())
	if err != nil || v == nil || !op.Staged || len(all) > 1 || len(all) == 1 && all[0].raw {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, releaseEvery/2)
	defer cancel()
	v, err = d.confirmed(ctx, handle{volume: op.volume})
	return v.GetState() == device.Lost || status.Of(err) == status.NotFound
}
