// This file enlarges a File while operations are in flight.

package disk

import (
	"errors"
	"fmt"
	"os"
)

// reserveStep limits one allocation, during which the file system blocks writes to the file.
const reserveStep = 256 << 20

// Measure returns the size that the file or device has now.
func (d *File) Measure() (int64, error) {
	size, _, err := d.k.size(d.f)
	return size, err
}

// Enlarge is Extend for a file that is in use. For a device, size must be the result of Measure.
func (d *File) Enlarge(size int64, reserve bool) error {
	if size <= d.Size() {
		return nil
	}
	if !d.device {
		if err := d.extendAside(size, reserve); err != nil {
			return err
		}
	}
	d.size.Store(size)
	return nil
}

// extendAside extends the file through a descriptor of its own, whose syncs cannot consume a write
// error that the next Sync must report.
func (d *File) extendAside(size int64, reserve bool) error {
	f, err := d.k.open(fmt.Sprintf("/proc/self/fd/%d", d.fd), os.O_RDWR)
	if err != nil {
		return fmt.Errorf("open the store file again: %w", err)
	}
	aside, step := &File{k: d.k, f: f, fd: int(f.Fd())}, size
	if reserve {
		step = reserveStep
	}
	for aside.size.Store(d.Size()); err == nil && aside.Size() < size; {
		err = aside.Extend(min(size, aside.Size()+step), reserve)
	}
	if err != nil {
		err = errors.Join(err, d.k.truncate(f, d.Size()))
	}
	return errors.Join(err, d.k.close(f))
}
