// This file checks a disk before anything on it is changed.

package mount

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Suitable returns an error if a probed disk is busy, or if a new store on it could not receive
// replicas of dataBytes. It writes nothing.
func Suitable(cfg Config, found Disk, dataBytes uint64) error {
	size := int64(cfg.SizeBytes)
	if found.Content != NoFile {
		f, err := disk.Open(cfg.Path)
		if err != nil {
			return err
		}
		if f.Device() {
			size = f.Size()
		}
		if err := f.Close(); err != nil {
			return err
		}
	}
	if !found.Device {
		// A file that is erased first returns its space, so only its size limit is checked.
		if err := CanCreate(cfg.Path, cfg.SizeBytes, cfg.Thin || found.Content != NoFile); err != nil {
			return err
		}
		if err := checkFree(cfg.Path, dataBytes); err != nil {
			return err
		}
	}
	capacity, err := cfg.format(ids.StoreID{}).Capacity(size)
	if err != nil {
		return err
	}
	return Receives(capacity, dataBytes)
}

// Receives returns an error if an empty store of a capacity could not receive replicas of dataBytes.
// Moves leave the last tenth to guests.
func Receives(capacity, dataBytes uint64) error {
	if room := capacity - capacity/10; room < dataBytes {
		return Refuse(status.NoSpace, fmt.Sprintf("it has room for %s of replicas, and %s must move to it", ids.FormatSize(room), ids.FormatSize(dataBytes)), "use a larger disk")
	}
	return nil
}

// checkFree returns an error unless the file system for a store file has need bytes free.
func checkFree(path string, need uint64) error {
	var st unix.Statfs_t
	err := unix.Statfs(path, &st)
	if err != nil {
		err = unix.Statfs(filepath.Dir(path), &st)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return ErrNoDirectory
	}
	if free := st.Bfree * uint64(st.Bsize); err == nil && st.Blocks > 0 && free < need {
		return Refuse(status.NoSpace, fmt.Sprintf("the file system has %s free, and %s are needed", ids.FormatSize(free), ids.FormatSize(need)), "free some space, or use another disk")
	}
	return err
}
