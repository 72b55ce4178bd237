// This file puts a daemon's directory on a file system that can become full, slow or read-only.

package sick

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/proto/status"
)

// A SystemDisk is ext4 on a loop device. Its faults come from the kernel, so they also reach libraries
// and mapped files, and daemons of every release. Its methods may be called concurrently.
//
// Use it in a private mount namespace, so that a killed process leaves no mount behind.
type SystemDisk struct {
	dir     string
	scratch string
	drive   *drive

	mu       sync.Mutex // guards the fields below
	mounted  bool
	readOnly bool
	fillers  map[*os.File]bool
}

// CanMount returns why this process cannot create a SystemDisk, or nil.
func CanMount() error {
	for _, program := range []string{"nbdfuse", "losetup", "mkfs.ext4"} {
		if _, err := exec.LookPath(program); err != nil {
			return status.Errorf(status.Unsupported, "faults of system disks need the program %s: install it", program)
		}
	}
	for _, device := range []string{"/dev/loop-control", "/dev/fuse"} {
		if err := unix.Access(device, unix.R_OK|unix.W_OK); err != nil {
			return status.Errorf(status.Unsupported, "faults of system disks need root, loop devices and FUSE: %s: %w", device, err)
		}
	}
	return nil
}

// MountSystemDisk moves the contents of dir to a new disk, and mounts that on dir. No daemon may be using
// dir. scratch is a new directory for the disk's sparse image, on the same file system as dir.
func MountSystemDisk(ctx context.Context, dir, scratch string, sizeBytes int64) (_ *SystemDisk, err error) {
	s := &SystemDisk{dir: dir, scratch: scratch, fillers: map[*os.File]bool{}}
	if err := errors.Join(CanMount(), os.MkdirAll(dir, 0o700), os.MkdirAll(scratch, 0o700)); err != nil {
		return nil, err
	}
	// No blocks are reserved for root, so the disk is full for every user at once.
	if _, err := machines.Run(ctx, "mkfs.ext4", "-q", "-b", "4096", "-m", "0", "-J", "size=8", "-E", "lazy_itable_init=0", filepath.Join(scratch, "image"), fmt.Sprint(sizeBytes/1024, "k")); err != nil {
		return nil, err
	}
	if s.drive, err = newDrive(ctx, scratch, sizeBytes/blockBytes*blockBytes); err != nil {
		return nil, err
	}
	old := filepath.Join(scratch, "old")
	if err = os.Rename(dir, old); err == nil {
		err = s.mount()
	}
	if err == nil { // without the sync, MakeReadOnly would lose files that the daemon had made durable
		err = errors.Join(os.Remove(filepath.Join(dir, "lost+found")), machines.CopyTree(context.WithoutCancel(ctx), old+"/.", dir))
		_, syncErr := machines.Run(ctx, "sync", "--file-system", dir)
		err = errors.Join(err, syncErr, os.RemoveAll(old))
	}
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *SystemDisk) mount() error {
	if err := os.Mkdir(s.dir, 0o700); err != nil {
		return err
	}
	if err := unix.Mount(s.drive.loop.Path, s.dir, "ext4", unix.MS_NOATIME, "errors=remount-ro"); err != nil {
		return fmt.Errorf("cannot mount a system disk on %s: %w", s.dir, err)
	}
	s.mounted, s.readOnly = true, false
	return nil
}

// unmount also removes the mount point, which ends the mount's copies in other namespaces.
func (s *SystemDisk) unmount() (err error) {
	if !s.mounted {
		return nil
	}
	for f := range s.fillers {
		err = errors.Join(err, f.Close())
	}
	clear(s.fillers)
	s.mounted = false
	return errors.Join(err, os.NewSyscallError("umount", unix.Unmount(s.dir, unix.MNT_DETACH)), os.Remove(s.dir))
}

var errReadOnly = status.Errorf(status.Unavailable, "its system disk is already read-only")

// Fill takes all free space except leaveBytes, as another program would, until undo is called. It
// returns Unavailable if the disk is read-only.
func (s *SystemDisk) Fill(leaveBytes int64) (undo func() error, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readOnly {
		return nil, errReadOnly
	}
	f, err := os.OpenFile(s.dir, os.O_RDWR|unix.O_TMPFILE, 0o600)
	if errors.Is(err, unix.ENOSPC) {
		return nil, status.Errorf(status.Unavailable, "its system disk is already full")
	} else if err != nil {
		return nil, err
	}
	if err := allocateAllBut(int(f.Fd()), leaveBytes); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot fill %s: %w", s.dir, err), f.Close())
	}
	s.fillers[f] = true
	return func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !s.fillers[f] {
			return nil // Remount or Close has freed it
		}
		delete(s.fillers, f)
		return f.Close()
	}, nil
}

func allocateAllBut(fd int, leaveBytes int64) error {
	var fs unix.Statfs_t
	if err := unix.Fstatfs(fd, &fs); err != nil {
		return err
	}
	n := int64(fs.Bavail)*fs.Bsize - leaveBytes
	for n > 0 {
		switch err := unix.Fallocate(fd, 0, 0, n); err {
		case unix.EINTR:
		case unix.ENOSPC: // a daemon was faster; the file keeps what it got
			return nil
		default:
			return err
		}
	}
	return nil
}

// Slow adds latency to each request below the file system, until undo is called. An fsync takes about
// five requests.
func (s *SystemDisk) Slow(latency time.Duration) (undo func() error) {
	s.drive.latency.Add(int64(latency))
	return sync.OnceValue(func() error {
		s.drive.latency.Add(-int64(latency))
		return nil
	})
}

// MakeReadOnly aborts the journal, as ext4 does after an I/O error. All writes fail until Remount, also to
// open files, and what was not synced is lost. It returns Unavailable if the disk is read-only already.
func (s *SystemDisk) MakeReadOnly() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.readOnly {
		return errReadOnly
	}
	if err := unix.Mount("", s.dir, "", unix.MS_REMOUNT|unix.MS_NOATIME, "abort"); err != nil {
		return fmt.Errorf("cannot make %s read-only: %w", s.dir, err)
	}
	s.readOnly = true
	return nil
}

// Remount makes the disk writable again, and ends every Fill. Stop all processes that use it first.
func (s *SystemDisk) Remount(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.unmount(); err != nil {
		return err
	}
	// While the kernel still has the old file system, a mount would get that one.
	err := machines.Wait{Every: 10 * time.Millisecond}.Until(ctx, "no process uses "+s.dir, func() error {
		f, err := os.OpenFile(s.drive.loop.Path, os.O_RDONLY|os.O_EXCL, 0)
		if err != nil {
			return err
		}
		return f.Close()
	})
	if err != nil {
		return err
	}
	return s.mount()
}

// Close removes the disk with its contents, the directory and scratch. Stop all processes that use it first.
func (s *SystemDisk) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.drive.latency.Store(0)
	return errors.Join(s.removeStages(), s.unmount(), s.drive.close(), os.RemoveAll(s.scratch))
}

// removeStages frees the staging areas that killed hosts have left for directories on this disk. Other
// hosts would keep them for a day, in case the disk is mounted again.
func (s *SystemDisk) removeStages() (err error) {
	var st unix.Stat_t
	if err := unix.Stat(s.drive.loop.Path, &st); err != nil {
		return os.NewSyscallError("stat", err)
	}
	paths, _ := filepath.Glob(fmt.Sprintf("%s/cairn-stage-*-%x-*", mount.StageDir, st.Rdev)) // the pattern is valid
	for _, path := range paths {
		b, _ := os.ReadFile(path) // an unreadable file is not ours, nor is one of an earlier user of the device
		if owner, _, _ := bytes.Cut(b, []byte{0}); strings.HasPrefix(string(owner)+"/", fmt.Sprintf("%d %s/", st.Rdev, s.dir)) {
			err = errors.Join(err, os.RemoveAll(path))
		}
	}
	return err
}
