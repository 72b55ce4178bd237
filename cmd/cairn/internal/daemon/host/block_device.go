package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A host can expose a volume that it serves as a local block device, on behalf of a remote caller
// such as Cinder. /dev/cairn/VOLUME is a symlink to the kernel's NBD device. That path is the same
// on every host, and never leads to a different volume when the kernel renumbers its devices.
//
// The host's directory has one file for each device. A restarted daemon reconnects those devices,
// and recreates them after a reboot.

const (
	deviceDir   = "/dev/cairn"
	devicesDir  = "devices"              // inside the host's directory
	deviceAgain = 200 * time.Millisecond // delay before the first attempt, while the volume is being reattached
)

// devices tracks the block devices that this process keeps connected.
type devices struct {
	mu   sync.Mutex
	ctx  context.Context // of the goroutines that keep them connected; nil before the start and after the stop
	kept map[string]bool
	wg   sync.WaitGroup

	faults *retry.Set // that their goroutines work around
}

// troubles reports the faults of all devices as one, because their kinds are phrases.
func (d *devices) troubles() []*pb.Retry {
	if lines := strings.TrimSpace(d.faults.Lines()); lines != "" {
		return []*pb.Retry{{Kind: "block-device", Why: strings.ReplaceAll(lines, "\n", "; ")}}
	}
	return nil
}

// VolumeDevice implements pb.HostControlServer.
func (c *control) VolumeDevice(ctx context.Context, r *pb.VolumeDeviceRequest) (*pb.VolumeDeviceReply, error) {
	path, err := c.h.device(ctx, r.Volume, r.End)
	if err != nil {
		return &pb.VolumeDeviceReply{Status: uint32(status.Of(err)), Detail: err.Error()}, nil
	}
	return &pb.VolumeDeviceReply{Path: path}, nil
}

func (h *Host) device(ctx context.Context, volume string, end bool) (string, error) {
	if strings.ContainsRune(volume, '/') {
		return "", status.Errorf(status.Invalid, "%q is not a valid volume name", volume)
	}
	h.devices.mu.Lock()
	defer h.devices.mu.Unlock()
	if h.devices.ctx == nil {
		return "", status.Errorf(status.Unavailable, "host %s is starting or stopping: retry shortly", h.cfg.Name)
	}
	link, note := filepath.Join(deviceDir, volume), filepath.Join(h.cfg.Dir, devicesDir, volume)
	d, err := h.deviceOf(volume)
	if err != nil {
		return "", err
	}
	if end {
		if err := endDevice(ctx, link, d); err != nil {
			return "", err
		}
		if err := os.Remove(note); !errors.Is(err, os.ErrNotExist) {
			return "", err
		}
		return "", nil
	}
	if d == nil {
		made, err := kernel.Attach(ctx, kernel.Config{URI: h.uri(volume), Index: -1})
		if err != nil {
			return "", err
		}
		d = &made
	} else if err := kernel.CheckBound(ctx, *d); err != nil {
		return "", err
	}
	h.keepDevice(volume, d.Index)
	return link, errors.Join(linkTo(link, d.Path), os.MkdirAll(filepath.Dir(note), 0o755), os.WriteFile(note, nil, 0o644))
}

// deviceOf returns the volume's existing kernel device, or nil.
func (h *Host) deviceOf(volume string) (*kernel.Device, error) {
	all, err := kernel.Devices()
	for i := range all {
		if all[i].URI == h.uri(volume) {
			return &all[i], nil
		}
	}
	return nil, err
}

// linkTo creates or replaces a symlink.
func linkTo(link, path string) error {
	if to, err := os.Readlink(link); err == nil && to == path {
		return nil
	}
	err := os.MkdirAll(deviceDir, 0o755)
	if err == nil {
		if err = os.Remove(link); errors.Is(err, os.ErrNotExist) {
			err = nil
		}
	}
	if err = errors.Join(err, os.Symlink(path, link)); err != nil {
		return fmt.Errorf("%s is attached, but its symlink in %s cannot be created: %w", path, deviceDir, err)
	}
	return nil
}

// endDevice disconnects a device. It removes the symlink first, because the kernel may reuse the
// device for another volume.
func endDevice(ctx context.Context, link string, d *kernel.Device) error {
	if d == nil {
		return nil
	}
	err := kernel.CheckUnused(ctx, d.Index)
	if err != nil {
		return err
	}
	if to, lerr := os.Readlink(link); lerr == nil && to == d.Path {
		err = os.Remove(link)
	}
	return errors.Join(err, kernel.Detach(ctx, d.Index))
}

// keepDevices keeps the devices connected, including those of the previous daemon process, until
// ctx ends.
func (h *Host) keepDevices(ctx context.Context) {
	h.devices.mu.Lock()
	h.devices.ctx, h.devices.kept = ctx, map[string]bool{}
	notes, _ := os.ReadDir(filepath.Join(h.cfg.Dir, devicesDir)) // no directory means no devices
	for _, n := range notes {
		h.devices.wg.Go(func() { h.remakeDevice(ctx, n.Name()) })
	}
	h.devices.mu.Unlock()
	<-ctx.Done()
	h.devices.mu.Lock()
	h.devices.ctx = nil
	h.devices.mu.Unlock()
	h.devices.wg.Wait()
}

// remakeDevice recreates a device once its volume is served here. It gives up if the volume has
// moved to another host.
func (h *Host) remakeDevice(ctx context.Context, volume string) {
	if linux.Sleep(ctx, deviceAgain) != nil {
		return
	}
	note := filepath.Join(h.cfg.Dir, devicesDir, volume)
	h.retries.Run(ctx, retry.Work{Kind: retryDevice, Name: volume}, func() error {
		if _, err := os.Stat(note); errors.Is(err, os.ErrNotExist) { // it was detached meanwhile
			return nil
		}
		_, failed := h.device(ctx, volume, false)
		if failed == nil {
			return nil
		}
		v, err := h.meta.Volume(ctx, volume)
		if status.Of(err) == status.NotFound || err == nil && v.HolderHost != h.cfg.Name {
			return os.Remove(note)
		}
		return failed
	})
}

// keepDevice starts the goroutine that keeps a device connected, unless it is running. devices.mu
// must be held.
func (h *Host) keepDevice(volume string, index int) {
	ctx := h.devices.ctx
	if h.devices.kept[volume] {
		return
	}
	h.devices.kept[volume] = true
	stopped := retry.Work{Kind: "the device of volume $name is no longer reconnected", Name: volume}
	h.devices.faults.Remember(stopped, nil)
	h.devices.wg.Go(func() {
		err := kernel.Keep(ctx, kernel.Config{URI: h.uri(volume), Index: index, Log: h.log, Faults: h.devices.faults})
		if err != nil && ctx.Err() == nil {
			h.log.Error("stopped reconnecting a block device", "volume", volume, "err", err)
			h.devices.faults.Remember(stopped, err)
		}
		h.devices.mu.Lock()
		delete(h.devices.kept, volume)
		h.devices.mu.Unlock()
	})
}
