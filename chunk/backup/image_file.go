// This file writes restored pieces to a local file.

package backup

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"unsafe"
)

// directAlignment suits O_DIRECT on all common devices.
const directAlignment = 4096

// ImageFile writes past the page cache where the file system allows it. That takes much less CPU time,
// and a restore of a large disk does not evict what the machine has cached.
type ImageFile struct {
	cached, direct *os.File    // the same file; direct may be nil
	refused        atomic.Bool // the file system has refused a direct write

	// Cached writes hold mu alone. The kernel serializes them anyway, but its waiting threads spin.
	mu sync.RWMutex
}

// NewImageFile returns a writer for f.
func NewImageFile(f *os.File) *ImageFile {
	w := &ImageFile{cached: f}
	if st, err := f.Stat(); err == nil && st.Mode().IsRegular() {
		w.direct, _ = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), os.O_WRONLY|syscall.O_DIRECT, 0)
	}
	return w
}

// Close leaves the caller's file open. Direct writes are durable only once that has been synced.
func (w *ImageFile) Close() error {
	if w.direct == nil {
		return nil
	}
	return w.direct.Close()
}

// WriteAt implements io.WriterAt.
func (w *ImageFile) WriteAt(p []byte, off int64) (int, error) {
	if w.direct != nil && !w.refused.Load() && len(p) <= PieceBytes && (off|int64(len(p)))%directAlignment == 0 {
		n, err := w.writeDirect(p, off)
		if !errors.Is(err, syscall.EINVAL) {
			if path := (*os.PathError)(nil); errors.As(err, &path) {
				path.Path = w.cached.Name()
			}
			return n, err
		}
		w.refused.Store(true)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.cached.WriteAt(p, off)
}

func (w *ImageFile) writeDirect(p []byte, off int64) (n int, err error) {
	w.mu.RLock()
	defer w.mu.RUnlock()
	if uintptr(unsafe.Pointer(unsafe.SliceData(p)))%directAlignment == 0 {
		return w.direct.WriteAt(p, off)
	}
	err = withBuffer(func(buf []byte) error { // Go puts large objects at page boundaries
		n, err = w.direct.WriteAt(buf[:copy(buf, p)], off)
		return err
	})
	return n, err
}
