// Package testbed imitates the hardware of a cluster on one machine, for benchmarks: block devices, and
// a network with a delay of less than a millisecond.
//
// A [Bed] exists in a cell (chaos/rig/cell), and keeps all data in unnamed files. The kernel therefore frees
// everything when the process ends, even if it is killed. Servers and their load are left to chaos/bench.
package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

// The directories of a Bed. Both are visible only in its cell.
const (
	Dir       = "/run/bench" // ext4 on a block device, like a system disk
	MemoryDir = "/dev/shm"
)

const systemDiskBytes = 64 << 30

// A Bed is a system disk, a network, and what was added to them. It is not safe for concurrent use.
type Bed struct {
	*Network
	backing  *os.File // the directory of the devices' files
	cleanups []func() error
}

// New creates a bed whose devices take their space from the file system of dir. A cell has room for one
// bed at a time.
func New(ctx context.Context, dir string, roundTrip time.Duration) (*Bed, error) {
	if !cell.Inside() {
		return nil, status.Errorf(status.Invalid, "the benchmark changes mounts and networks, so it must run in a cell; call cell.Enter first")
	}
	b := &Bed{}
	if err := b.setUp(ctx, dir, roundTrip); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

func (b *Bed) setUp(ctx context.Context, dir string, roundTrip time.Duration) (err error) {
	if b.backing, err = os.Open(dir); err != nil {
		return fmt.Errorf("cannot use the benchmark's directory: %w", err)
	}
	b.Defer(b.backing.Close)
	if b.Network, err = newNetwork(roundTrip); err != nil {
		return err
	}
	b.Defer(b.Network.close)
	if err := b.mount("tmpfs", MemoryDir, "tmpfs", ""); err != nil { // hosts also stage their writes there
		return err
	}
	system, err := b.NewDevice(systemDiskBytes)
	if err != nil {
		return err
	}
	return b.mountExt4(ctx, system, Dir)
}

// Defer adds a function for Close to call.
func (b *Bed) Defer(cleanup func() error) { b.cleanups = append(b.cleanups, cleanup) }

// Close removes everything, in the reverse order of its creation.
func (b *Bed) Close() (err error) {
	for _, cleanup := range slices.Backward(b.cleanups) {
		err = errors.Join(err, cleanup())
	}
	b.cleanups = nil
	return err
}

func (b *Bed) mount(source, dir, kind, options string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(source, dir, kind, unix.MS_NOATIME, options); err != nil {
		return fmt.Errorf("cannot mount %s on %s: %w", source, dir, err)
	}
	b.Defer(func() error { return os.NewSyscallError("umount", unix.Unmount(dir, unix.MNT_DETACH)) })
	return nil
}

// mountExt4 formats an empty device, and leaves the kernel nothing to initialize during a measurement.
func (b *Bed) mountExt4(ctx context.Context, device *os.File, dir string) error {
	if _, err := machines.Run(ctx, "mkfs.ext4", "-q", "-b", "4096", "-N", "16384", "-E", "nodiscard,lazy_itable_init,lazy_journal_init", device.Name()); err != nil {
		return err
	}
	return b.mount(device.Name(), dir, "ext4", "noinit_itable")
}
