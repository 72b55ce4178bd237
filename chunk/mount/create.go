// This file creates and erases stores.

package mount

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// thinSegmentBytes is small because a thin store keeps several segments allocated in advance.
	thinSegmentBytes = 16 << 20
	thinSegments     = 1 << 16 // more would make the head too large, so the segments grow instead
)

// Create creates an empty store at a path for which Probe reports NoFile or Blank. It fails for any
// other content.
func Create(cfg Config, id ids.StoreID) error {
	found, err := Probe(cfg.Path)
	if err != nil {
		return err
	}
	form := cfg.format(id)
	switch found.Content {
	case NoFile:
		return createFile(&cfg, form)
	case NoDevice:
		return status.Errorf(status.NotFound, "cannot create a store at %s: %s", cfg.Path, found.Detail)
	case Blank:
		f, err := disk.Open(cfg.Path)
		if err != nil {
			return err
		}
		// The edges stay untouched, so that the device is still blank after a crash.
		if err := disk.SpotCheck(f, edgeBytes, f.Size()/disk.Align*disk.Align-edgeBytes); err != nil {
			return errors.Join(Refuse(status.IO, "the device has failed a write test: "+err.Error(), "check its connection, or use another disk"), f.Close())
		}
		return errors.Join(store.Make(f, form), f.Close())
	}
	return status.Errorf(status.Exists, "cannot create a store at %s: it is not empty", cfg.Path)
}

func (c *Config) format(id ids.StoreID) store.Format {
	return store.Format{ID: id, Incarnation: 1, Cluster: c.Cluster, Fill: c.Fill, Eras: c.Eras}
}

// createFile formats a store file under a temporary name and renames it, so that a crash leaves no
// partial store.
func createFile(cfg *Config, form store.Format) error {
	if err := CanCreate(cfg.Path, cfg.SizeBytes, cfg.Thin); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Dir(cfg.Path)); errors.Is(err, os.ErrNotExist) {
		return ErrNoDirectory
	}
	tmp := cfg.Path + ".new"
	if err := os.Remove(tmp); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	d, err := disk.Create(tmp, int64(cfg.SizeBytes))
	if err != nil {
		return err
	}
	if !cfg.Thin {
		err = reserve(d)
	} else if cfg.SizeBytes >= 256*thinSegmentBytes {
		form.SegmentBytes = thinSegmentBytes
		for cfg.SizeBytes/uint64(form.SegmentBytes) > thinSegments && form.SegmentBytes < 64<<20 {
			form.SegmentBytes *= 2
		}
	}
	if err == nil {
		err = store.Make(d, form)
	}
	if err = errors.Join(err, d.Close()); err == nil {
		err = linux.Rename(tmp, cfg.Path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(tmp))
	}
	return nil
}

// CanCreate returns an error if creating a store file at path is known to fail. Checking first
// matters because a failed reservation briefly fills the file system.
func CanCreate(path string, sizeBytes uint64, thin bool) error {
	if sizeBytes > maxDiskBytes {
		return Refuse(status.TooBig, "the maximum size of a store is 64 TiB", "give it a smaller `size`, and add more stores")
	}
	if thin {
		return nil
	}
	f, err := os.OpenFile(filepath.Dir(path), os.O_RDWR|unix.O_TMPFILE, 0o600)
	if err != nil {
		return nil // no O_TMPFILE support or no access; the real attempt will tell
	}
	var fs unix.Statfs_t
	var old unix.Stat_t // left by an interrupted attempt; the next one removes it
	if unix.Stat(path+".new", &old) != nil {
		old.Blocks = 0
	}
	switch {
	case errors.Is(unix.Fallocate(int(f.Fd()), 0, 0, 4096), unix.EOPNOTSUPP):
		err = errNoReserve
	case unix.Fstatfs(int(f.Fd()), &fs) == nil && fs.Blocks > 0 && fs.Bfree*uint64(fs.Bsize)+uint64(old.Blocks)*512 < sizeBytes:
		err = Refuse(status.NoSpace, "the file system has too little free space for a store of "+ids.FormatSize(sizeBytes), "make the store smaller, or thin")
	}
	return errors.Join(err, f.Close())
}

// ErrNoDirectory is returned for a store file whose directory does not exist.
var ErrNoDirectory = Refuse(status.NotFound, "its directory does not exist", "mount or create it")

var errNoReserve = Refuse(status.Unsupported, "its file system cannot reserve space", "use --thin, or add `thin = true` to this [[store]]")

// reserve allocates a store file's whole size.
func reserve(f *disk.File) error {
	if err := f.Reserve(); !errors.Is(err, unix.EOPNOTSUPP) {
		return err
	}
	return errNoReserve
}

// Erase destroys the content of a file or device, so that Create accepts it. It fails if the device
// is mounted or the store is open. It returns the path to pass to Create, with symlinks resolved.
//
// After a crash, a file is either gone or intact. A device may still have its last MiB and must be
// erased again.
func Erase(path string) (target string, err error) {
	if target, err = filepath.EvalSymlinks(path); err != nil {
		return "", err
	}
	f, err := disk.Open(target)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	if !f.Device() {
		return target, os.Remove(target)
	}
	for _, off := range edges(f.Size()) {
		if err := disk.WriteAt(f, disk.Aligned(edgeBytes), off); err != nil {
			return "", err
		}
	}
	return target, disk.SyncAll(f)
}
