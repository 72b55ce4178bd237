package image

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

// cancelingReader cancels in the middle of a slow read.
type cancelingReader struct {
	cancel  func()
	reading atomic.Bool
}

func (r *cancelingReader) Read(p []byte) (int, error) {
	r.reading.Store(true)
	defer r.reading.Store(false)
	r.cancel()
	time.Sleep(50 * time.Millisecond)
	return len(p), nil
}

// The caller closes its decompressor next.
func TestInterruptedSpoolHasFinishedWithItsReader(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	r := &cancelingReader{cancel: cancel}
	_, err := (&opener{dir: t.TempDir()}).spool(ctx, r)
	if !errors.Is(err, context.Canceled) || r.reading.Load() {
		t.Errorf("%v; still reading: %v", err, r.reading.Load())
	}
}

func TestInterruptedImportAbandonsASilentPipe(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := Open(ctx, Source{Path: "-", In: r, Say: t.Logf}); !errors.Is(err, context.DeadlineExceeded) {
		t.Error(err)
	}
	if err := w.Close(); err != nil {
		t.Error(err)
	}
}
