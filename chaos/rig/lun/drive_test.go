// This file provides a loop device whose faults lie below the kernel's block layer.

package lun_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
)

// patience limits the wait for something that must happen.
const patience = 2 * time.Minute

// format is what a drive holds.
type format struct {
	name    string // the type of its file system, unless mkfs is nil
	bytes   int64
	mkfs    []string
	options string
}

// A periodic commit of ext4's journal would flush the drive, and so hide a missing flush.
var formats = []format{
	{"ext4", 96 << 20, []string{"mkfs.ext4", "-q", "-b", "4096", "-E", "lazy_itable_init=0"}, "commit=600"},
	{"xfs", 320 << 20, []string{"mkfs.xfs", "-q"}, ""},
	{"device", 64 << 20, nil, ""},
}

// drive is a disk with a volatile write cache. The cache belongs to nbdkit, which writes it to an image
// when the kernel flushes the device, and nbdfuse turns nbdkit's export into the loop device's file. Both
// are processes of their own, because a process that waits for a device that it serves cannot be killed.
type drive struct {
	format
	t            *testing.T
	dir          string
	server, fuse *exec.Cmd
	device       *os.File // closing it detaches the loop device
	mounted      bool
}

// onEachDrive runs a test in a mount namespace, on a new drive of each format.
func onEachDrive(t *testing.T, test func(*testing.T, *drive)) {
	testenv.Programs(t, "nbdkit", "nbdfuse", "mkfs.ext4", "mkfs.xfs", "/dev/fuse", "/dev/loop-control")
	if !testenv.InOwnMounts(t) {
		return
	}
	for _, f := range formats {
		t.Run(f.name, func(t *testing.T) { test(t, newDrive(t, f)) })
	}
}

func newDrive(t *testing.T, f format) *drive {
	d := &drive{format: f, t: t, dir: t.TempDir()}
	mountMemory(t, d.dir)
	must(t, os.Mkdir(d.file("fuse"), 0o700), os.Mkdir(d.file("fs"), 0o700), os.WriteFile(d.file("image"), nil, 0o600), os.Truncate(d.file("image"), f.bytes))
	if f.mkfs != nil {
		if out, err := exec.Command(f.mkfs[0], append(f.mkfs[1:], d.file("image"))...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", f.mkfs[0], err, out)
		}
	}
	t.Cleanup(func() {
		d.cutPower()
		d.detach()
	})
	d.attach()
	return d
}

// mountMemory covers a directory with an empty tmpfs until the end of the test.
func mountMemory(t *testing.T, dir string) {
	must(t, unix.Mount("memory", dir, "tmpfs", 0, ""))
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
}

func (d *drive) file(name string) string { return filepath.Join(d.dir, name) }

// path returns the device, or the name of a file on it. It may change with each attach.
func (d *drive) path() string {
	if d.mkfs == nil {
		return d.device.Name()
	}
	return d.file("fs/store")
}

// attach powers the drive on and mounts its file system.
func (d *drive) attach() {
	must(d.t, os.RemoveAll(d.file("socket")))
	d.start(&d.server, "nbdkit", "--foreground", "--unix", d.file("socket"), "--filter=error", "--filter=cache", "file", d.file("image"),
		"cache=writeback", "cache-min-block-size=4K", "error-pread=EIO", "error-pread-rate=100%", "error-pread-file="+d.file("unreadable"))
	d.start(&d.fuse, "nbdfuse", "--connections=1", d.file("fuse/disk"), "--unix", d.file("socket"))
	backing, err := os.OpenFile(d.file("fuse/disk"), os.O_RDWR, 0)
	must(d.t, err)
	d.device, err = attachLoop(backing)
	must(d.t, err, backing.Close())
	if d.mkfs != nil {
		must(d.t, os.NewSyscallError("mount", unix.Mount(d.device.Name(), d.file("fs"), d.name, unix.MS_NOATIME, d.options)))
		d.mounted = true
	}
}

// start runs a program until cutPower, and waits for the PID file with which it says that it is ready.
func (d *drive) start(process **exec.Cmd, program string, args ...string) {
	pidFile := d.file(program + ".pid")
	log, err := os.Create(d.file(program + ".log"))
	must(d.t, err, os.RemoveAll(pidFile))
	cmd := exec.Command(program, append([]string{"--pidfile", pidFile}, args...)...)
	cmd.Env, cmd.Stderr = append(os.Environ(), "TMPDIR="+d.dir), log // for the cache
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(d.t, cmd.Start(), log.Close())
	*process = cmd
	await(d.t, program+" to start", func() bool {
		var exited unix.Siginfo
		must(d.t, unix.Waitid(unix.P_PID, cmd.Process.Pid, &exited, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil))
		if exited.Signo != 0 {
			out, err := os.ReadFile(log.Name())
			must(d.t, err)
			d.t.Fatalf("%s has exited: %s", program, out)
		}
		_, err := os.Stat(pidFile)
		return err == nil
	})
}

// loopTries limits the retries when other processes take the free loop device first.
const loopTries = 100

func attachLoop(backing *os.File) (device *os.File, err error) {
	control, err := os.Open("/dev/loop-control")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, control.Close()) }()
	config := unix.LoopConfig{Fd: uint32(backing.Fd()), Size: 512, Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR | unix.LO_FLAGS_DIRECT_IO}}
	for range loopTries {
		n, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, os.NewSyscallError("LOOP_CTL_GET_FREE", err)
		}
		device, err := os.OpenFile(fmt.Sprint("/dev/loop", n), os.O_RDWR, 0)
		if errors.Is(err, unix.ENXIO) { // it is being detached
			continue
		} else if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(device.Fd()), &config); err == nil {
			return device, nil
		}
		if closeErr := device.Close(); err != unix.EBUSY || closeErr != nil {
			return nil, errors.Join(os.NewSyscallError("LOOP_CONFIGURE", err), closeErr)
		}
	}
	return nil, errors.New("other processes keep taking the free loop device")
}

// cutPower drops every write that the drive was not told to flush. All I/O fails from then on.
func (d *drive) cutPower() {
	for _, p := range []*exec.Cmd{d.server, d.fuse} {
		if p != nil && p.ProcessState == nil {
			must(d.t, p.Process.Kill())
			_ = p.Wait() // it reports the signal
		}
	}
}

// detach makes the kernel forget a drive that has no power, with all its cached pages.
func (d *drive) detach() {
	if d.mounted {
		d.mounted = false
		must(d.t, unix.Unmount(d.file("fs"), unix.MNT_DETACH))
	}
	if d.device != nil {
		must(d.t, d.device.Close())
		d.device = nil
	}
	if err := unix.Unmount(d.file("fuse"), unix.MNT_DETACH); err != unix.EINVAL { // nbdfuse may have done it
		must(d.t, err)
	}
}

// failReads makes all reads fail with EIO until the returned function is called.
func (d *drive) failReads() (end func()) {
	must(d.t, os.WriteFile(d.file("unreadable"), nil, 0o600))
	return func() { must(d.t, os.Remove(d.file("unreadable"))) }
}

// hang makes all requests wait until the returned function is called.
func (d *drive) hang() (end func()) {
	must(d.t, d.server.Process.Signal(syscall.SIGSTOP))
	await(d.t, "nbdkit to stop", func() bool {
		var stopped unix.Siginfo
		must(d.t, unix.Waitid(unix.P_PID, d.server.Process.Pid, &stopped, unix.WSTOPPED|unix.WNOHANG, nil))
		return stopped.Signo != 0
	})
	return func() { must(d.t, d.server.Process.Signal(syscall.SIGCONT)) }
}

// awaitRequest waits until the block layer has a request in flight.
func (d *drive) awaitRequest() {
	await(d.t, "a request to reach the device", func() bool {
		b, err := os.ReadFile(filepath.Join("/sys/block", filepath.Base(d.device.Name()), "inflight"))
		must(d.t, err)
		return strings.Trim(string(b), " 0\n") != ""
	})
}

func await(t *testing.T, what string, happened func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for !happened() {
		if linux.Sleep(ctx, 2*time.Millisecond) != nil {
			t.Fatalf("waited %v for %s", patience, what)
		}
	}
}
