package disk

import (
	"errors"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"
)

// A file that is closed can be opened at once, though a child between fork and exec still has it.
func TestClosingLetsGoOfTheLock(t *testing.T) {
	path := filepath.Join(t.TempDir(), "store")
	d, err := Create(path, 1<<20)
	if err != nil {
		t.Fatal(err)
	}
	child, err := unix.Dup(int(d.f.Fd()))
	if err := errors.Join(err, d.Close()); err != nil {
		t.Fatal(err)
	}
	if d, err = Open(path); err == nil {
		err = d.Close()
	}
	if err := errors.Join(err, unix.Close(child)); err != nil {
		t.Error(err)
	}
}
