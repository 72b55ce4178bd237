// Package lun provides a file system whose disk can refuse writes for a while, like a thinly
// provisioned LUN with a full pool. The kernel's writeback then really fails, and leaves pages in
// the page cache that are clean and readable but not on the disk.
//
// The file system is ext4 on a loop device, backed by a sparse file in tmpfs. It needs root, mount
// and mkfs.ext4.
//
// The package's tests also run stores on a loop device that loses power, hangs or fails reads.
package lun

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// metadataBytes is the area at the start of the disk that holds the journal and the bitmaps. Writes
// there never fail, because ext4 would turn read-only.
const metadataBytes = 16 << 20

// LUN is a mounted file system on such a disk.
type LUN struct {
	pool, dir string // mount points of the tmpfs and of the file system
	size      int64
}

// Available returns why this process cannot create a LUN, or nil.
func Available() error {
	for _, program := range []string{"mount", "mkfs.ext4", "fallocate"} {
		if _, err := exec.LookPath(program); err != nil {
			return status.Errorf(status.Unsupported, "a failed writeback needs the program %s: install it", program)
		}
	}
	if err := unix.Access("/dev/loop-control", unix.R_OK|unix.W_OK); err != nil {
		return status.Errorf(status.Unsupported, "a failed writeback needs root and loop devices: /dev/loop-control: %w", err)
	}
	return nil
}

// New mounts a file system of size bytes, at most 16 GiB, below the directory dir.
func New(dir string, size int64) (*LUN, error) {
	l := &LUN{pool: filepath.Join(dir, "pool"), dir: filepath.Join(dir, "fs"), size: size}
	if err := errors.Join(os.MkdirAll(l.pool, 0o700), os.MkdirAll(l.dir, 0o700)); err != nil {
		return nil, err
	}
	if err := unix.Mount("lun", l.pool, "tmpfs", 0, fmt.Sprint("size=", 2*size)); err != nil {
		return nil, fmt.Errorf("mount a tmpfs on %s: %w", l.pool, err)
	}
	image := filepath.Join(l.pool, "image")
	for _, args := range [][]string{
		{"truncate", "--size", fmt.Sprint(size), image},
		{"mkfs.ext4", "-q", "-b", "4096", "-N", "256", "-J", "size=4", "-O", "^resize_inode", "-E", "nodiscard,lazy_itable_init=0,packed_meta_blocks=1", image},
		{"fallocate", "--length", fmt.Sprint(metadataBytes), image},
		{"mount", "-o", "loop", image, l.dir},
	} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			return nil, errors.Join(fmt.Errorf("%s: %w: %s", args[0], err, out), unix.Unmount(l.pool, unix.MNT_DETACH))
		}
	}
	// Keep later files out of the area that never fails.
	if out, err := exec.Command("fallocate", "--length", fmt.Sprint(metadataBytes), filepath.Join(l.dir, ".padding")).CombinedOutput(); err != nil {
		return nil, errors.Join(fmt.Errorf("fallocate: %w: %s", err, out), l.Close())
	}
	return l, nil
}

// Dir returns the file system's mount point.
func (l *LUN) Dir() string { return l.dir }

// fillTries limits the retries when Fill races with a write that uses more of the pool.
const fillTries = 100

// Fill syncs the file system and exhausts the pool. From then on, writeback fails for blocks that
// were never written before.
func (l *LUN) Fill() error {
	d, err := os.Open(l.dir)
	if err != nil {
		return err
	}
	if err = unix.Syncfs(int(d.Fd())); err != nil { // the first call reports failures from the previous Fill
		err = unix.Syncfs(int(d.Fd()))
	}
	if err := errors.Join(os.NewSyscallError("syncfs", err), d.Close()); err != nil {
		return err
	}
	for range fillTries {
		var fs unix.Statfs_t
		if err = unix.Statfs(l.pool, &fs); err == nil {
			err = l.resize(int64(fs.Blocks-fs.Bfree) * fs.Bsize)
		}
		if !errors.Is(err, unix.EINVAL) {
			break
		}
	}
	return err
}

// Free lets writes succeed again.
func (l *LUN) Free() error { return l.resize(2 * l.size) }

func (l *LUN) resize(bytes int64) error {
	return os.NewSyscallError("remount", unix.Mount("", l.pool, "", unix.MS_REMOUNT, fmt.Sprint("size=", bytes)))
}

// Close unmounts the file system. The loop device and the memory are released when its last open
// file is closed.
func (l *LUN) Close() error {
	return os.NewSyscallError("umount", errors.Join(unix.Unmount(l.dir, unix.MNT_DETACH), unix.Unmount(l.pool, unix.MNT_DETACH)))
}

// DropCache evicts a file's clean pages from the page cache, as the kernel may do at any time.
func DropCache(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(os.NewSyscallError("fadvise", unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)), f.Close())
}
