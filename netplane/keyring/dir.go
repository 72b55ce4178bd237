package keyring

import (
	"net"
	"path/filepath"
)

// Dir returns the directory of the machine's key. It outlives the data directory of its daemon.
func (r *Ring) Dir() string { return r.dir }

// OpenShared reads a directory that another process on this machine maintains. The ring never
// writes to it; Reload picks up that process's changes.
func OpenShared(dir string) (*Ring, error) {
	r, err := open(dir)
	if err == nil {
		r.shared = true
	}
	return r, err
}

// ListenLocalFor is Ring.ListenLocal for the ring in a directory, which it does not open.
func ListenLocalFor(dir, addr string) (net.Listener, error) {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	return newRing(dir).ListenLocal(addr)
}
