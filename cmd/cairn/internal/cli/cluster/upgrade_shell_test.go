package cluster

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestShellCommandEndsWithItsChildren(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		done <- shellCommand(`sh -c '(sleep 30; echo survived) >`+fifo+`; true'; true`)(ctx, "host-1")
	}()
	f, err := os.Open(fifo) // returns when the grandchild runs
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	cancel()
	if <-done == nil {
		t.Error("a killed command succeeded")
	}
	if out, err := io.ReadAll(f); err != nil || len(out) > 0 {
		t.Errorf("the grandchild wrote %q, %v", out, err)
	}
}
