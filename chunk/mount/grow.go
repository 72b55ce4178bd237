// This file grows an open store.

package mount

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// GrowTo extends the store's file to size, or with size 0 takes its device's current size, and grows
// the store to match. It returns the size of the store's log before and after. Calls must not overlap
// with each other or with Close.
func (s *Store) GrowTo(ctx context.Context, size int64) (before, after int64, err error) {
	switch {
	case s.kind == device && size != 0:
		return 0, 0, status.Errorf(status.Invalid, "a store on a device grows to the device's size; omit --size")
	case s.kind == device:
		if size, err = s.file.Measure(); err != nil {
			return 0, 0, fmt.Errorf("size of %s: %w", s.Path(), err)
		}
	case size == 0:
		return 0, 0, status.Errorf(status.Invalid, "give the new size of the file with --size")
	}
	if size < s.Size() {
		return 0, 0, status.Errorf(status.Invalid, "%s has %s, and a store cannot shrink: replace it with a smaller one instead", s.Path(), ids.FormatSize(uint64(s.Size())))
	}
	if err := s.Growable(size); err != nil {
		return 0, 0, err
	}
	if s.kind == plainFile {
		if err := checkFree(s.Path(), uint64(size-s.Size())); err != nil {
			return 0, 0, err
		}
	}
	if err := s.file.Enlarge(size, s.kind == plainFile); err != nil {
		return 0, 0, err
	}
	return s.Grow(ctx.Err)
}
