package image

import (
	"context"
	"errors"
	"io"
	"os"
	"testing"
	"testing/synctest"
	"time"
)

// The caller closes its decompressor next.
func TestInterruptedSpoolHasFinishedWithItsReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		r, w := io.Pipe()
		done := make(chan error, 1)
		go func() {
			_, err := (&opener{dir: t.TempDir()}).spool(ctx, r)
			done <- err
		}()
		synctest.Wait()
		cancel()
		synctest.Wait()
		if len(done) > 0 {
			t.Error("it returned during a read")
		}
		w.CloseWithError(io.ErrUnexpectedEOF)
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	})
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
