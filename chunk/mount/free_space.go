// This file tracks the free space on the file system under a thin store.

package mount

import (
	"time"

	"golang.org/x/sys/unix"
)

// Below describes the file system under a thin store, which the store shares with other users.
type Below struct {
	FS   unix.Fsid
	Free uint64 // bytes, excluding the store's headroom

	at time.Duration
}

const (
	statfsInterval = 5 * time.Second
	// thinHeadroom is the space that a thin store leaves free on its file system, but at most a
	// tenth of it. The metadata may be stored there too.
	thinHeadroom = 384 << 20
)

// headroomAt returns the space that a thin store at path leaves free on its file system.
func headroomAt(path string) int64 {
	var fs unix.Statfs_t
	if unix.Statfs(path, &fs) != nil { // the first allocation will report the error
		return thinHeadroom
	}
	return min(thinHeadroom, int64(fs.Blocks)*fs.Bsize/10)
}

// Below returns the free space under a thin store, or nil if the store's space is reserved.
func (s *Store) Below() *Below { return s.below.Load() }

func (s *Store) refreshBelow(now time.Duration) {
	if old := s.below.Load(); s.kind != thinFile || old != nil && now-old.at < statfsInterval {
		return
	}
	var fs unix.Statfs_t
	if err := unix.Statfs(s.cfg.Path, &fs); err != nil {
		s.below.Store(nil) // the store itself will report the error
		return
	}
	free := int64(fs.Bavail)*fs.Bsize - headroomAt(s.cfg.Path)
	s.below.Store(&Below{FS: fs.Fsid, Free: uint64(max(free, 0)), at: now})
}
