// This file lets a sequence of blocking reads overlap.

package disk

import "golang.org/x/sys/unix"

// Prefetcher is a Disk that can start a read before its result is needed.
type Prefetcher interface {
	Prefetch(off, length int64)
}

// Prefetch implements Prefetcher with the page cache.
func (d *File) Prefetch(off, length int64) {
	_ = unix.Fadvise(d.fd, off, length, unix.FADV_WILLNEED) // only a hint: the read reports any error
}
