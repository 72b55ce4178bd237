// This file finds the holes of a sparse store file, so that recovery can skip them.

package disk

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Hole is a range of a sparse disk that was never written and reads as zeros.
type Hole struct{ From, To int64 }

// Sparse is a Disk that can report some of its holes.
type Sparse interface {
	// Holes lists the holes in order. No write may be in progress.
	Holes() []Hole
}

var _ Sparse = (*File)(nil)

// Holes implements Sparse. It trusts only ext4 and XFS: other file systems, such as ZFS before
// 2.2.2, have reported unsynced data as a hole.
func (d *File) Holes() (out []Hole) {
	if !d.onExt4OrXFS() {
		return nil
	}
	for at := int64(0); at < d.Size(); {
		from, err := unix.Seek(d.fd, at, unix.SEEK_HOLE)
		if err != nil || from >= d.Size() {
			break // treat the rest as data
		}
		if at, err = unix.Seek(d.fd, from, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			at = d.Size()
		} else if err != nil || at <= from {
			break
		}
		out = append(out, Hole{from, at})
	}
	return out
}

func (d *File) onExt4OrXFS() bool {
	var fs unix.Statfs_t
	return !d.device && unix.Fstatfs(d.fd, &fs) == nil && (fs.Type == unix.EXT4_SUPER_MAGIC || fs.Type == unix.XFS_SUPER_MAGIC)
}
