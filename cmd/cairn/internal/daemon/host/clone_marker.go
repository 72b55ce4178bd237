package host

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/internal/linux"
)

// cloneMarker is the path of an empty file in the host's directory. It records that this
// machine's name, or one of its stores, was seen in use on another machine. A restart would
// otherwise forget that, and the stale clone would take over during the original's reboot.
type cloneMarker string

// cloneMarker returns the marker of "host", or of a store's short id.
func (h *Host) cloneMarker(of string) cloneMarker {
	return cloneMarker(filepath.Join(h.cfg.Dir, "clone-of-"+of))
}

func (m cloneMarker) create() error { return linux.Replace(string(m), nil) }

func (m cloneMarker) exists() (bool, error) {
	_, err := os.Stat(string(m))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

func (m cloneMarker) remove() error { return os.RemoveAll(string(m)) }
