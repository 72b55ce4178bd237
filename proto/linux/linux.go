// Package linux is what many parts ask of the kernel in the same way: the lock of a
// file, the durable replacement of a file, which boot this is and the time since, a
// process's state, a thread, a pause.
//
// Duty: these calls and the errors they end with. Layer: F0. It is not the disk of a
// store (chunk/disk), whose calls fail one by one in tests.
package linux

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// LockFile opens a file, made if it is missing, and locks it for this process alone;
// status.Held if another has it. The lock goes with the file's last descriptor.
func LockFile(path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("cannot open the lock %s: %w", path, err)
	}
	if err := Lock(f, unix.LOCK_EX|unix.LOCK_NB); err != nil {
		return nil, errors.Join(status.Errorf(status.Held, "%s is locked by another process: stop it first", path), f.Close())
	}
	return f, nil
}

// Lock is flock(2) of an open file or folder. With unix.LOCK_NB in how, one that
// another has is EWOULDBLOCK.
func Lock(f *os.File, how int) error {
	for {
		if err := unix.Flock(int(f.Fd()), how); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Replace gives a file another content: whoever reads it sees the old or the new,
// whole, also after a power loss. PATH.new is written on the way.
func Replace(path string, content []byte) error {
	tmp := path + ".new"
	f, err := os.OpenFile(tmp, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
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

// Rename gives a file its name, durably. What is in the file is the caller's to sync.
func Rename(from, to string) error {
	if err := os.Rename(from, to); err != nil {
		return err
	}
	return SyncName(to)
}

// SyncName makes a file's name survive a power loss, where a file system can do that:
// some shares cannot sync a folder.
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

// BootID names this boot of the machine: another one follows a power loss.
func BootID() (string, error) {
	b, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return "", status.Errorf(status.IO, "boot id: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}

// SinceBoot is CLOCK_BOOTTIME: it counts through suspension and never steps.
func SinceBoot() time.Duration {
	var ts unix.Timespec
	// It never waits, so the scheduler need not hear of it: that took half of the time.
	if _, _, err := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0); err != 0 {
		panic("CLOCK_BOOTTIME: " + err.Error()) // Linux has it since 2.6.39
	}
	return time.Duration(ts.Nano())
}

// Tick is the unit of times in /proc, USER_HZ: 100 a second on every architecture Go runs on.
const Tick = 10 * time.Millisecond

// Process is what /proc/PID/stat says of a process.
type Process struct {
	Started uint64        // in Ticks since the boot
	CPU     time.Duration // what it has used
	Memory  uint64        // bytes of it that are in memory
	Ended   bool          // only its exit status is left
}

// ReadProcess looks at a process, which must exist.
func ReadProcess(pid int) (Process, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return Process{}, err
	}
	return parseStat(string(b))
}

// parseStat reads the fields of proc(5) from the third on. The second is a name in
// parentheses that may hold anything, parentheses too.
func parseStat(stat string) (Process, error) {
	f := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
	if len(f) < 22 {
		return Process{}, status.Errorf(status.Internal, "a process's state %q has too few fields", stat)
	}
	user, err1 := strconv.ParseInt(f[11], 10, 64)
	system, err2 := strconv.ParseInt(f[12], 10, 64)
	started, err3 := strconv.ParseUint(f[19], 10, 64)
	pages, err4 := strconv.ParseUint(f[21], 10, 64)
	p := Process{Started: started, CPU: time.Duration(user+system) * Tick, Memory: pages * uint64(os.Getpagesize()), Ended: f[0] == "Z" || f[0] == "X"}
	return p, errors.Join(err1, err2, err3, err4)
}

var began = time.Now()

// UntilNext is the time until this process has run for a multiple of every. Loops that wait so
// wake together, and an idle process pays for waking, not for what it does then.
func UntilNext(every time.Duration) time.Duration { return every - time.Since(began)%every }

// Sleep waits for a time; it returns at once, with ctx's error, when ctx ends.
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
