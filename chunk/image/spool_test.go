package image

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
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

func TestInterruptedImportAbandonsANamedPipeWithoutAWriter(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Open(ctx, Source{Path: fifo, Say: t.Logf}); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if w, err := os.OpenFile(fifo, os.O_WRONLY, 0); err != nil || w.Close() != nil { // ends the abandoned open
		t.Error(err)
	}
}

func TestInterruptedImportStopsSkippingArchiveMembers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "a.tar")
	if err := os.WriteFile(file, tarOf(t, "notes.txt", "text"), 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	if _, err := Open(ctx, Source{Path: file, Say: func(string, ...any) { cancel() }}); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}
