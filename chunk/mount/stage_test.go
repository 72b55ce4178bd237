package mount

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

func stageDir(t *testing.T) string {
	dir, err := os.MkdirTemp(StageDir, "cairn-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// useStage opens a staging area and closes it as a killed process does. It returns the stage's ID and file.
func useStage(t *testing.T, dir, stateDir string) (uint64, string) {
	t.Helper()
	f, err := openStageFile(dir, stateDir, ids.StoreID{1})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := openStageFile(dir, stateDir, ids.StoreID{1}); err == nil {
		t.Error("the staging area was opened twice")
	}
	id := f.Stage(disk.NewMem(1 << 20)).ID()
	if err := f.Close(false); err != nil {
		t.Fatal(err)
	}
	return id, f.f.Name()
}

// A staging area stays until its state directory is gone. A copy of the store in another directory has its
// own.
func TestStageFileLastsAsLongAsItsStateDirectory(t *testing.T) {
	dir, own, other := stageDir(t), t.TempDir(), t.TempDir()
	id, path := useStage(t, dir, own)
	if copied, _ := useStage(t, dir, other); copied == id {
		t.Error("two state directories share a stage")
	}
	if err := os.Rename(own, own+"-moved"); err != nil {
		t.Fatal(err)
	}
	own += "-moved"
	if again, _ := useStage(t, dir, own); again != id {
		t.Error("the next process gets another stage")
	}
	if err := os.Remove(own); err != nil {
		t.Fatal(err)
	}
	useStage(t, dir, other)
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the abandoned file: %v", err)
	}
}

// What is in a staging area goes to the store, so nobody else may have been able to write it.
func TestStageFileMustBePrivate(t *testing.T) {
	for name, plant := range map[string]func(path string) error{
		"writable by others": func(path string) error { return os.Chmod(path, 0o666) },
		"a hard link":        func(path string) error { return os.Link(path, path+".link") },
		"a symbolic link": func(path string) error {
			return errors.Join(os.Rename(path, path+".real"), os.Symlink(path+".real", path))
		},
		"of another user": func(path string) error {
			if os.Geteuid() != 0 {
				return os.Chmod(path, 0o660)
			}
			return os.Chown(path, 1, 1)
		},
	} {
		dir, state := stageDir(t), t.TempDir()
		_, path := useStage(t, dir, state)
		if err := plant(path); err != nil {
			t.Fatal(err)
		}
		if _, err := openStageFile(dir, state, ids.StoreID{1}); err == nil || !strings.Contains(err.Error(), filepath.Base(path)) {
			t.Errorf("a file that is %s: %v", name, err)
		}
	}
}

// A state directory whose file system is not mounted is not gone, for a day.
func TestStageFileOfAnUnmountedDirectoryStays(t *testing.T) {
	dir, state := stageDir(t), t.TempDir()
	_, path := useStage(t, dir, state)
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err == nil {
		_, err = fmt.Fprintf(f, "0 %s/unmounted%s", state, make([]byte, 100))
	}
	if err := errors.Join(err, f.Close()); err != nil || stageIsAbandoned(path) {
		t.Fatalf("it counts as abandoned at once: %v", err)
	}
	if err := os.Chtimes(path, time.Time{}, time.Now().Add(-2*stageGrace)); err != nil || !stageIsAbandoned(path) {
		t.Errorf("it is never removed: %v", err)
	}
}

// The memory of a dead process may outlast its descriptors, and must not keep the staging area locked.
func TestMappingDoesNotLockStageFile(t *testing.T) {
	dir, stateDir := stageDir(t), t.TempDir()
	dead, err := openStageFile(dir, stateDir, ids.StoreID{1})
	must(t, err)
	must(t, dead.f.Close())
	defer func() { must(t, unix.Munmap(dead.reserved)) }()
	next, err := openStageFile(dir, stateDir, ids.StoreID{1})
	must(t, err)
	must(t, next.Close(true))
}

// Huge pages need an aligned mapping, and must keep what a killed process has left.
func TestStageFileIsMappedForHugePages(t *testing.T) {
	dir, stateDir := stageDir(t), t.TempDir()
	_, path := useStage(t, dir, stateDir)
	left, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	_, _ = rand.NewChaCha8([32]byte{}).Read(left[disk.Align:])
	if err := errors.Join(os.Remove(path), os.WriteFile(path, left, 0o600)); err != nil { // in small pages
		t.Fatal(err)
	}
	f, err := openStageFile(dir, stateDir, ids.StoreID{1})
	if err != nil {
		t.Fatal(err)
	}
	if at := uintptr(unsafe.Pointer(&f.mapped[0])); at%(2<<20) != 0 {
		t.Errorf("the staging area is mapped at %#x", at)
	}
	if !bytes.Equal(f.mapped, left) {
		t.Error("the mapping differs from what the file held")
	}
	if err := f.Close(true); err != nil {
		t.Fatal(err)
	}
}
