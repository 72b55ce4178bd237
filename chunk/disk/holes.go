package disk

import (
	"errors"

	"golang.org/x/sys/unix"
)

// Hole is bytes of a disk that read as zeros, since nothing was ever written there.
type Hole struct{ From, To int64 }

// Sparse is a Disk that knows some of its holes.
type Sparse interface {
	// Holes lists them in order, while nothing is written.
	Holes() []Hole
}

var _ Sparse = (*File)(nil)

// Holes implements Sparse. It believes ext4 and XFS only: others, as ZFS before 2.2.2, have
// called a hole what was written and not synced.
func (d *File) Holes() (out []Hole) {
	var fs unix.Statfs_t
	if d.device || unix.Fstatfs(d.fd, &fs) != nil || fs.Type != unix.EXT4_SUPER_MAGIC && fs.Type != unix.XFS_SUPER_MAGIC {
		return nil
	}
	for at := int64(0); at < d.size; {
		from, err := unix.Seek(d.fd, at, unix.SEEK_HOLE)
		if err != nil || from >= d.size {
			break // the rest is read
		}
		if at, err = unix.Seek(d.fd, from, unix.SEEK_DATA); errors.Is(err, unix.ENXIO) {
			at = d.size
		} else if err != nil || at <= from {
			break
		}
		out = append(out, Hole{from, at})
	}
	return out
}
