// This file makes block devices of unnamed files and of NBD exports.

package testbed

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sectorBytes = 4096
	attachTries = 100 // another process may take a free loop device first
)

// NewDevice returns an open loop device with direct I/O. It takes space only as it is written.
func (b *Bed) NewDevice(sizeBytes uint64) (_ *os.File, err error) {
	fd, err := unix.Openat(int(b.backing.Fd()), ".", unix.O_TMPFILE|unix.O_RDWR|unix.O_DIRECT|unix.O_CLOEXEC, 0o600)
	if err != nil {
		return nil, status.Errorf(status.Unsupported, "cannot create a file for direct I/O in %s: %w; choose a directory on ext4 or XFS with --dir", b.backing.Name(), err)
	}
	file := os.NewFile(uintptr(fd), b.backing.Name())
	defer func() { err = errors.Join(err, file.Close()) }()
	if err := file.Truncate(int64(sizeBytes)); err != nil {
		return nil, err
	}
	return b.attach(file)
}

// attach makes a loop device of a file. The kernel detaches it at its last close.
func (b *Bed) attach(file *os.File) (_ *os.File, err error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, status.Errorf(status.Unsupported, "the benchmark needs loop devices: %w; try `modprobe loop`", err)
	}
	defer func() { err = errors.Join(err, control.Close()) }()
	config := unix.LoopConfig{Fd: uint32(file.Fd()), Size: sectorBytes, Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO}}
	for try := 1; ; try++ {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, fmt.Errorf("cannot find a free loop device: %w", err)
		}
		device, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			b.Defer(device.Close)
			return device, nil
		}
		if closeErr := device.Close(); err != unix.EBUSY || try == attachTries || closeErr != nil {
			return nil, errors.Join(fmt.Errorf("cannot attach %s: %w", device.Name(), err), closeErr)
		}
	}
}

// MountExport formats an empty NBD export with ext4, and mounts it on dir. It uses nbdfuse and a loop
// device, so the kernel needs no NBD driver.
func (b *Bed) MountExport(ctx context.Context, uri, dir string) (err error) {
	disk, ready, log := dir+".fuse/disk", dir+".pid", dir+".log"
	if err := os.Mkdir(dir+".fuse", 0o700); err != nil {
		return err
	}
	cmd := exec.Command("nbdfuse", "--connections=1", "--pidfile="+ready, disk, uri)
	// nbdfuse must not see the ext4 mount. If it were the last to exit after a kill, it would unmount
	// that, and could wait for its own replies.
	cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS}
	fuse, err := machines.StartDaemon(cmd, log, nil)
	if err != nil {
		return err
	}
	b.Defer(fuse.Kill)
	wait := machines.Wait{Every: 10 * time.Millisecond, Timeout: time.Minute, While: fuse, Logs: func() string { return machines.Tails(log) }}
	if err := wait.Until(ctx, "nbdfuse is ready", func() error { return unix.Access(ready, unix.F_OK) }); err != nil {
		return err
	}
	file, err := os.OpenFile(fmt.Sprintf("/proc/%d/root%s", fuse.Pid(), disk), os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	device, err := b.attach(file)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	return b.mountExt4(ctx, device, dir)
}
