// Package guest builds and controls a minimal Linux guest, which the demo, the chaos suite and the
// launcher's tests boot on cairn volumes.
//
// [Ensure] unpacks a Debian cloud kernel into a cache directory, without installing it, and builds
// an initrd of about 3 MB with busybox, e2fsprogs and the virtio modules. [Console] runs commands
// over the guest's serial console and returns their output and exit status. Starting the machine is
// left to vmhook/machine.
package guest

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// CacheEnv is the environment variable that overrides the cache directory (~/.cache/cairn).
const CacheEnv = "CAIRN_CACHE"

// MemoryBytes is enough memory for the guest to boot and hold a few extra files.
const MemoryBytes = 160 << 20

// Append is the kernel command line for the initrd. The shell is on the first serial port, and a
// panic stops the machine instead of hanging it. The crypto self-tests are off because they would
// take an eighth of an emulated boot.
const Append = "console=ttyS0 quiet panic=-1 random.trust_cpu=on cryptomgr.notests"

// StartAgent, added to the kernel command line, makes a guest with Config.Storage start its agent.
const StartAgent = "cairn.agent"

// Config holds the options of Ensure.
type Config struct {
	Cache    string            // "": $CAIRN_CACHE, else ~/.cache/cairn
	Progress func(what string) // called before each slow step; may be nil
	// Storage adds a few MB for a guest that attaches volumes itself: the kernel's NBD client, XFS
	// and its tools, ISO 9660 and CD-ROM drivers, a NIC driver, and the QEMU guest agent.
	Storage bool
	// Database adds sqlite3, for tests with acknowledged transactions.
	Database bool
	// NoVirtio gives a guest without any virtio driver, as Windows is during its installation. It has
	// drivers for SATA disks, CD-ROM drives and e1000e NICs instead, and a larger kernel.
	NoVirtio bool
}

// Image holds what QEMU needs to boot the guest.
type Image struct {
	Kernel  string // path of the bzImage
	Initrd  string // path of the gzipped cpio archive
	Append  string // kernel command line
	Release string // the kernel's package name, for display
}

// CreateFlags returns the flags that make `cairn vm create` boot the image with the given memory.
func (img Image) CreateFlags(memoryBytes int) []string {
	return []string{"--memory", strconv.Itoa(memoryBytes), "--kernel", img.Kernel, "--initrd", img.Initrd, "--append", img.Append}
}

// Ensure returns a bootable image. It downloads the kernel once and rebuilds the initrd whenever
// one of its parts has changed. Concurrent processes are serialised by a file lock.
func Ensure(ctx context.Context, cfg Config) (Image, error) {
	dir, err := cacheDir(cfg.Cache)
	if err != nil {
		return Image{}, err
	}
	if cfg.Progress == nil {
		cfg.Progress = func(string) {}
	}
	unlock, err := lockDir(dir)
	if err != nil {
		return Image{}, err
	}
	img, err := ensureLocked(ctx, dir, cfg)
	if uerr := unlock(); err == nil && uerr != nil {
		return Image{}, status.Errorf(status.IO, "unlock the cache %s: %w", dir, uerr)
	}
	return img, err
}

func ensureLocked(ctx context.Context, dir string, cfg Config) (Image, error) {
	f := cloud
	if cfg.NoVirtio {
		f = generic
	}
	kernel, err := f.ensureKernel(ctx, dir, cfg.Progress)
	if err != nil {
		return Image{}, err
	}
	initrd, err := ensureInitrd(ctx, kernel, cfg)
	if err != nil {
		return Image{}, err
	}
	return Image{
		Kernel:  filepath.Join(kernel, "vmlinuz"),
		Initrd:  initrd,
		Append:  Append,
		Release: filepath.Base(kernel),
	}, nil
}

// cacheDir returns the absolute cache directory and creates it if necessary.
func cacheDir(dir string) (string, error) {
	dir = cmp.Or(dir, os.Getenv(CacheEnv))
	if dir == "" {
		user, err := os.UserCacheDir()
		if err != nil {
			return "", status.Errorf(status.Invalid, "no cache directory for the guest kernel: %w; set %s to a directory", err, CacheEnv)
		}
		dir = filepath.Join(user, "cairn")
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", status.Errorf(status.IO, "cache directory: %w", err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", status.Errorf(status.IO, "create the cache directory: %w; set %s to a writable directory", err, CacheEnv)
	}
	return dir, nil
}

// lockDir takes an exclusive lock on the cache.
func lockDir(dir string) (unlock func() error, err error) {
	f, err := os.OpenFile(filepath.Join(dir, "lock"), os.O_CREATE|os.O_RDWR, 0o644)
	if err != nil {
		return nil, status.Errorf(status.IO, "lock the cache: %w", err)
	}
	if err := linux.Lock(f, unix.LOCK_EX); err != nil {
		if cerr := f.Close(); cerr != nil {
			err = fmt.Errorf("%w; %v", err, cerr)
		}
		return nil, status.Errorf(status.IO, "lock the cache %s: %w", dir, err)
	}
	return f.Close, nil // closing releases the lock
}

// writeFile replaces path atomically.
func writeFile(path string, data []byte, mode os.FileMode) error {
	tmp := path + ".new"
	if err := os.WriteFile(tmp, data, mode); err != nil {
		return err
	}
	return os.Rename(tmp, path)
}
