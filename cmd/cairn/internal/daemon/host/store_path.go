// This file notices that the file of an open store was deleted or replaced. The store keeps serving,
// because the open file may be the last copy of its data.

package host

import (
	"errors"
	"io/fs"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// storePath follows whether a store's path still leads to its file.
type storePath struct {
	checking  atomic.Bool
	first     fs.FileInfo  // belongs to the check in progress
	goneSince atomic.Int64 // in Unix nanoseconds; 0 while the file is in place
}

// checkPath starts a check, unless the last one still waits for the disk.
func (h *Host) checkPath(s *hostStore) {
	p := &s.atPath
	if strings.HasPrefix(s.Path(), "/dev/") && !strings.HasPrefix(s.Path(), "/dev/shm/") || !p.checking.CompareAndSwap(false, true) {
		return
	}
	go func() {
		defer p.checking.Store(false)
		now, err := os.Stat(s.Path())
		if p.first == nil {
			p.first = now
		}
		switch {
		case p.first != nil && !p.first.Mode().IsRegular(): // a device keeps its data without a name
		case err != nil && !errors.Is(err, fs.ErrNotExist): // the store reports a failing disk itself
		case err == nil && os.SameFile(p.first, now):
			p.goneSince.Store(0)
		case p.goneSince.CompareAndSwap(0, time.Now().UnixNano()):
			h.log.Error("the file of an open store was deleted, moved or replaced: do not stop this host, and see `cairn status`", "store", s.ID().Short(), "path", s.Path())
		}
	}()
}

// goneFiles reports the working stores whose paths no longer lead to their files.
func (h *Host) goneFiles() (out []*pb.Retry) {
	for _, s := range h.inUse.all() {
		if since := s.atPath.goneSince.Load(); since != 0 && stopped(s) == "" {
			out = append(out, &pb.Retry{Kind: "store-file", Name: s.ID().Short(), Why: s.Path() + " was deleted, moved or replaced", SinceUnixNs: since})
		}
	}
	return out
}
