// Package linux wraps the kernel interfaces that many packages share: file locks, atomic and
// durable file replacement, the boot id and boot clock, process status, dedicated threads and
// sleeping.
//
// Store disks do not use it. They go through chunk/disk, whose calls tests can fail individually.
package linux

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// LockFile opens or creates a file and locks it exclusively. It returns status.Held if another
// process holds the lock. The lock is released when the file's last descriptor is closed.
func LockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open the lock file %s: %w", path, err)
	}
	if err := Lock(f, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(status.Errorf(status.Held, "%s is locked by another process; stop that process first", path), f.Close())
	}
	return f, nil
}

// Lock calls flock(2) on an open file or directory. With unix.LOCK_NB in how, it returns
// EWOULDBLOCK if the lock is held elsewhere.
func Lock(f *os.File, how int) error {
	for {
		if err := unix.Flock(int(f.Fd()), how); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Replace replaces a file's content atomically: readers see either the old or the new content in
// full, even after a power loss. It uses PATH.new as a temporary file, and follows no symbolic link
// there: root may be writing in another user's directory.
func Replace(path string, content []byte) error { return ReplaceWith(path, content, 0o600) }

// ReplaceWith is Replace for a file that others may read, as far as mode and the umask allow.
func ReplaceWith(path string, content []byte, mode os.FileMode) error {
	tmp := path + ".new"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC|unix.O_NOFOLLOW, mode)
	if err != nil {
		return err
	}
	_, err = f.Write(content)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return Rename(tmp, path)
}

// ReadStart returns up to n bytes from the start of a file.
func ReadStart(path string, n int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(f, n))
	return b, errors.Join(err, f.Close())
}

// Rename renames a file durably. Syncing the file's content is up to the caller.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncName(to)
}

// SyncName makes a file's directory entry survive a power loss, if the file system supports that.
// Some network file systems cannot sync a directory.
func SyncName(path string) error {
	d, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	if err = d.Sync(); errors.Is(err, unix.EINVAL) {
		err = nil
	}
	return errors.Join(err, d.Close())
}

// BootID returns the id of the current boot, which changes after a power loss.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", status.Errorf(status.IO, "boot id: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// SinceBoot returns CLOCK_BOOTTIME, which keeps counting during suspend and never jumps.
func SinceBoot() time.Duration {
	var ts unix.Timespec
	// The call never blocks, so it bypasses the scheduler, which took half of the time.
	if _, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0); err != 0 {
		panic("CLOCK_BOOTTIME: " + err.Error()) // Linux has it since 2.6.39
	}
	return time.Duration(ts.Nano())
}

// Tick is the unit of times in /proc, USER_HZ: 100 a second on every architecture Go runs on.
const Tick = 10 * time.Millisecond

// Process is the status of a process, from /proc/PID/stat.
type Process struct {
	Started uint64        // in Ticks since boot
	CPU     time.Duration // CPU time used
	Memory  uint64        // resident bytes
	Ended   bool          // a zombie: only its exit status is left
}

// ReadProcess returns the status of a process, which must exist.
func ReadProcess(pid int) (Process, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return Process{}, err
	}
	return parseStat(string(b))
}

// parseStat parses the fields of proc(5) from the third on. The second is a name in parentheses
// that may contain anything, including parentheses.
func parseStat(stat string) (Process, error) {
	f := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(f) < 22 {
		return Process{}, status.Errorf(status.Internal, "process status %q has too few fields", stat)
	}
	user, err1 := strconv.ParseInt(f[11], 10, 64)
	system, err2 := strconv.ParseInt(f[12], 10, 64)
	started, err3 := strconv.ParseUint(f[19], 10, 64)
	pages, err4 := strconv.ParseUint(f[21], 10, 64)
	p := Process{Started: started, CPU: time.Duration(user+system) * Tick, Memory: pages * uint64(os.Getpagesize()), Ended: f[0] == "Z" || f[0] == "X"}
	return p, errors.Join(err1, err2, err3, err4)
}

var began = time.Now()

// UntilNext returns the time until the process's uptime is a multiple of every. Loops that sleep
// this way wake up together, which matters because wake-ups are the main cost of an idle process.
func UntilNext(every time.Duration) time.Duration { return every - time.Since(began)%every }

// Sleep waits for d. If ctx ends first, it returns ctx's error at once.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
