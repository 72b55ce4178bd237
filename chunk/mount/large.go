// This file refuses stores that need format 5 while it is not allowed.

package mount

import (
	"errors"
	"io"
	"os"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/status"
)

// CheckLarge returns an error if a new store at c.Path would need Large, and that is not set.
func (c Config) CheckLarge() error {
	if c.Large {
		return nil
	}
	size := c.SizeBytes
	if st, err := os.Stat(c.Path); err == nil && st.Mode()&os.ModeDevice != 0 {
		f, err := os.Open(c.Path)
		if err != nil {
			return err
		}
		end, err := f.Seek(0, io.SeekEnd)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
		size = uint64(end)
	}
	if size > store.MaxSmallBytes && size <= store.MaxBytes {
		return Refuse(status.Unsupported, "a store of more than 16 TiB has a format that the previous release cannot open", "run `cairn upgrade finish` first")
	}
	return nil
}
