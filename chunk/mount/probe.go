// This file inspects a configured store path without modifying it.

package mount

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Content classifies what a configured path holds.
type Content int

// The kinds of Content.
const (
	NoFile    Content = iota // the path does not exist, and a store file could be created
	NoDevice                 // a missing path under /dev or a dangling symlink; never created
	Blank                    // a device whose first and last MiB are zeros
	OneStore                 // a store with a readable superblock
	OtherData                // anything else, including a store without superblocks
)

const (
	edgeBytes    = 1 << 20 // at each end of a device; all zeros if it is blank
	maxDiskBytes = store.MaxBytes
)

// Disk is the result of Probe. Results compare equal as long as the path's content is unchanged.
type Disk struct {
	Content Content
	Label   store.Label // set for OneStore
	Device  bool
	Detail  string // for NoDevice and OtherData, a description of what was found
}

// Problem explains why a disk cannot be used and what the administrator can do about it.
type Problem struct{ Why, Remedy string }

func (p *Problem) Error() string { return p.Why + ": " + p.Remedy }

// Refuse returns a Problem wrapped in an error of the given kind.
func Refuse(kind status.Kind, why, remedy string) error {
	return status.Errorf(kind, "%w", &Problem{why, remedy})
}

// Probe reports what a path holds. It writes nothing and takes no lock, so it also works on an open
// store.
func Probe(path string) (d Disk, err error) {
	st, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return absent(path), nil
	}
	if err != nil {
		return d, err
	}
	if d.Device = st.Mode().Type() == fs.ModeDevice; !d.Device && !st.Mode().IsRegular() {
		what := "neither a regular file nor a block device"
		if st.IsDir() {
			what = "a directory"
		}
		return d, Refuse(status.Invalid, "it is "+what, "set `path` to a file or a block device")
	}
	f, err := os.Open(path)
	if err != nil {
		return d, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	head, err := store.ReadHead(func(b []byte, off int64) error {
		if _, err := f.ReadAt(b, off); !errors.Is(err, io.EOF) {
			return err
		}
		return nil
	})
	if err != nil {
		return d, err
	}
	switch d.Label, err = store.DecodeLabel(head); {
	case err == nil:
		d.Content = OneStore
	case status.Of(err) == status.Unsupported:
		return d, err
	case status.Of(err) != status.NotFound:
		d.Content, d.Detail = OtherData, "it holds a store whose superblocks are damaged"
	case !d.Device:
		d.Content, d.Detail = OtherData, "the file is not a store, or its superblocks are gone"
	default:
		return probeDevice(f)
	}
	return d, nil
}

// absent distinguishes a store file that does not exist yet from a disk that has not appeared.
func absent(path string) Disk {
	if target, err := os.Readlink(path); err == nil {
		return Disk{Content: NoDevice, Detail: fmt.Sprintf("it is a link to %s, which does not exist", target)}
	}
	dir := filepath.Dir(path)
	if real, err := filepath.EvalSymlinks(dir); err == nil {
		dir = real
	}
	if abs, err := filepath.Abs(dir); err == nil {
		dir = abs
	}
	// /dev is in memory. So is /dev/shm, but a store there is deliberate: benchmarks use it.
	if dir += "/"; strings.HasPrefix(dir, "/dev/") && !strings.HasPrefix(dir, "/dev/shm/") {
		return Disk{Content: NoDevice, Detail: "the device does not exist"}
	}
	return Disk{Content: NoFile}
}

// probeDevice examines a device that holds no store.
func probeDevice(f *os.File) (Disk, error) {
	d := Disk{Content: Blank, Device: true}
	size, err := f.Seek(0, io.SeekEnd)
	sector, sectorErr := unix.IoctlGetUint32(int(f.Fd()), unix.BLKSSZGET)
	switch {
	case err != nil || sectorErr != nil:
		return d, errors.Join(err, sectorErr)
	case size == 0: // a detached loop device, or a drive without a medium
		return Disk{Content: NoDevice, Detail: "the device has no medium"}, nil
	case sector > disk.Align:
		return d, Refuse(status.Unsupported, fmt.Sprintf("the device has logical sectors of %s, and a store needs at most 4 KiB", ids.FormatSize(uint64(sector))),
			"format it with smaller sectors, or use another disk")
	case size < 2*edgeBytes:
		return d, Refuse(status.Invalid, fmt.Sprintf("the device has %d bytes, too few for a store", size), "use a larger one")
	case size > maxDiskBytes:
		return d, Refuse(status.TooBig, fmt.Sprintf("the device has %s, but the maximum size of a store is 64 TiB", ids.FormatSize(uint64(size))), "partition it, and list each partition as a [[store]]")
	}
	b, zeros := make([]byte, edgeBytes), make([]byte, edgeBytes)
	for _, off := range edges(size) {
		if _, err := f.ReadAt(b, off); err != nil {
			return d, status.Errorf(status.IO, "read the device: %w", err)
		}
		if !bytes.Equal(b, zeros) {
			d.Content, d.Detail = OtherData, "the device holds something that is not a store"
		}
	}
	return d, nil
}

// SameDisk reports whether two paths refer to the same file or device.
func SameDisk(a, b string) bool { return diskName(a) == diskName(b) }

// diskName returns a key that is the same for all paths of a file or device, even if the file does
// not exist yet.
func diskName(path string) string {
	fi, err := os.Stat(path)
	if err != nil {
		dir, err := filepath.EvalSymlinks(filepath.Dir(path))
		if err != nil {
			return filepath.Clean(path)
		}
		return filepath.Join(dir, filepath.Base(path))
	}
	st := fi.Sys().(*syscall.Stat_t)
	if fi.Mode().Type() == os.ModeDevice {
		return fmt.Sprint("device ", st.Rdev)
	}
	return fmt.Sprint("file ", st.Dev, " ", st.Ino)
}

// edges returns the offsets of a device's first and last edgeBytes.
func edges(size int64) []int64 { return []int64{0, (size - edgeBytes) / 4096 * 4096} }
