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

// syncEvery is how much is written before a sync starts in the background. Even direct writes stay in
// the cache of a virtual disk or a controller, and the caller's final sync would wait for all of them.
const syncEvery = 16 << 20

// imageFile writes past the page cache where the file system allows it. That takes much less CPU time,
// and a restore of a large disk does not evict what the machine has cached.
type imageFile struct {
	cached, direct *os.File    // the same file; direct may be nil
	refused        atomic.Bool // the file system has refused a direct write

	// Cached writes hold mu alone. The kernel serializes them anyway, but its waiting threads spin.
	mu sync.RWMutex

	sync     func() error // nil unless the file is regular
	unsynced atomic.Int64 // bytes written since the last sync began
	syncing  sync.Mutex   // held during a sync; guards syncErr
	syncErr  error        // the kernel reports a failure only once, so the caller's sync would miss it
}

func newImageFile(f *os.File) *imageFile {
	w := &imageFile{cached: f}
	if st, err := f.Stat(); err == nil && st.Mode().IsRegular() {
		w.sync = f.Sync
		w.direct, _ = os.OpenFile(fmt.Sprintf("/proc/self/fd/%d", f.Fd()), os.O_WRONLY|syscall.O_DIRECT, 0)
	}
	return w
}

// close leaves the caller's file open. Direct writes are durable only once that has been synced.
func (w *imageFile) close() error {
	w.syncing.Lock()
	defer w.syncing.Unlock()
	if w.direct == nil {
		return w.syncErr
	}
	return errors.Join(w.syncErr, w.direct.Close())
}

// wrote starts a sync if one is due and none is running.
func (w *imageFile) wrote(n int) {
	if w.sync == nil || w.unsynced.Add(int64(n)) < syncEvery || !w.syncing.TryLock() {
		return
	}
	w.unsynced.Store(0)
	go func() {
		defer w.syncing.Unlock()
		if w.syncErr == nil {
			w.syncErr = w.sync()
		}
	}()
}

// WriteAt implements io.WriterAt.
func (w *imageFile) WriteAt(p []byte, off int64) (int, error) {
	defer w.wrote(len(p))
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

func (w *imageFile) writeDirect(p []byte, off int64) (n int, err error) {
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
