package store

import (
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// Capacity returns the capacity in bytes of a new store on a disk of size bytes, or the error with which Make
// would refuse that disk. It ignores ID and Incarnation.
func (f Format) Capacity(size int64) (uint64, error) {
	f.ID, f.Incarnation = ids.StoreID{1}, 1
	p, err := f.super(plannedDisk{size: size})
	if err != nil {
		return 0, err
	}
	s := Store{super: *p, level: f.Fill}
	s.setCapacity()
	return s.capacity * blockBytes, nil
}

// plannedDisk is a disk of which only the size is known.
type plannedDisk struct {
	disk.Disk
	size int64
}

func (d plannedDisk) Size() int64 { return d.size }
