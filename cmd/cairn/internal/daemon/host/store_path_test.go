package host

import (
	"errors"
	"log/slog"
	"os"
	"runtime"
	"testing"
)

// That path begins like a device's.
func TestDeletedStoreInSharedMemoryIsNoticed(t *testing.T) {
	dir, err := os.MkdirTemp("/dev/shm", "store")
	if err != nil {
		t.Fatal(err)
	}
	o, h := &oneStore{t: t, dir: dir}, &Host{log: slog.New(slog.DiscardHandler)}
	o.open()
	defer func() {
		if err := errors.Join(o.store.Close(), os.RemoveAll(dir)); err != nil {
			t.Error(err)
		}
	}()
	gone := func() bool {
		for h.checkPath(o.store); o.store.atPath.checking.Load(); {
			runtime.Gosched()
		}
		return o.store.atPath.goneSince.Load() != 0
	}
	if gone() || os.Remove(o.store.Path()) != nil || !gone() {
		t.Error("the deletion is not noticed, or is noticed before it")
	}
}
