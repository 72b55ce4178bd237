package sick

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func contents(t *testing.T, path string) []byte {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

func TestRules(t *testing.T) {
	r := &Rules{File: filepath.Join(t.TempDir(), "rules")}
	expect := func(want string) {
		t.Helper()
		if got := string(contents(t, r.File)); got != want {
			t.Errorf("the file holds %q, want %q", got, want)
		}
	}
	first, err := r.Add("host-1", "any hangs")
	must(t, err, r.IgnoreDiscards("host-1"))
	_, err = r.Add("host-2", "sync slow 1s")
	must(t, err)
	second, err := r.Add("host-1", "any hangs")
	must(t, err)
	expect("host-1: discard lost\nhost-1: any hangs\nhost-2: sync slow 1s\nhost-1: any hangs")
	must(t, first(), first())
	expect("host-1: discard lost\nhost-1: any hangs\nhost-2: sync slow 1s")
	must(t, second())
	for _, rule := range []string{"", "read melts", "read hangs; write hangs"} {
		if _, err := r.Add("host-1", rule); err == nil {
			t.Errorf("%q was accepted", rule)
		}
	}
	expect("host-1: discard lost\nhost-2: sync slow 1s")
}

// sparseFile returns a file of 6 MiB that has the given blocks at the given offsets.
func sparseFile(t *testing.T, blocks map[int][]byte) string {
	f, err := os.Create(filepath.Join(t.TempDir(), "store"))
	must(t, err)
	for at, b := range blocks {
		_, err := f.WriteAt(b, int64(at))
		must(t, err)
	}
	must(t, f.Truncate(6<<20), f.Close())
	return f.Name()
}

func TestWriteOldDataFillsOnlyHoles(t *testing.T) {
	zero := make([]byte, blockBytes)
	written := map[int][]byte{2<<20 + blockBytes: bytes.Repeat([]byte{7}, blockBytes), 4 << 20: zero}
	path := sparseFile(t, written)
	must(t, WriteOldData(path))
	all, seen := contents(t, path), map[string]bool{string(zero): true}
	for at := 0; at < 6<<20; at += blockBytes {
		got, want := all[at:at+blockBytes], written[at]
		if at < edgeBytes || at >= len(all)-edgeBytes {
			want = zero
		}
		if want != nil && !bytes.Equal(got, want) || want == nil && seen[string(got)] {
			t.Fatalf("the block at %d starts with %x", at, got[:8])
		}
		seen[string(got)] = true
	}
}

func TestCorruptFlipsOneBitOfChosenBlocks(t *testing.T) {
	a, b := bytes.Repeat([]byte("a"), blockBytes), bytes.Repeat([]byte("b"), blockBytes)
	path := sparseFile(t, map[int][]byte{0: a, blockBytes: b, 6<<20 - blockBytes: a})
	want := contents(t, path)
	want[blockBytes/2] ^= 1
	want[6<<20-blockBytes/2] ^= 1
	n, err := Corrupt(path, func(block []byte) bool { return block[0] == 'a' })
	if n != 2 || err != nil || !bytes.Equal(contents(t, path), want) {
		t.Errorf("%d blocks, want 2 and no other change: %v", n, err)
	}
}

// onSystemDisk moves a directory with the file "state" to a system disk, and returns that file, open.
func onSystemDisk(t *testing.T) (*SystemDisk, *os.File) {
	top := t.TempDir()
	path := filepath.Join(top, "lib", "state")
	must(t, os.Mkdir(filepath.Dir(path), 0o700), os.WriteFile(path, []byte("before"), 0o600))
	s, err := MountSystemDisk(t.Context(), filepath.Dir(path), filepath.Join(top, "scratch"), 64<<20)
	must(t, err)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_APPEND, 0)
	must(t, err)
	id := ids.NewStoreID()
	stage, err := mount.OpenStageFile(filepath.Dir(path), id)
	must(t, err, stage.Close(false)) // as a killed host leaves it
	t.Cleanup(func() {
		_ = f.Close() // the test may have closed it
		must(t, s.Close())
		if left, _ := filepath.Glob(fmt.Sprintf("%s/*%x*", mount.StageDir, id[:])); len(left) > 0 {
			t.Errorf("Close has left %v", left)
			must(t, os.Remove(left[0]))
		}
		if left, err := os.ReadDir(top); len(left) > 0 || err != nil {
			t.Errorf("Close has left %v: %v", left, err)
		}
	})
	return s, f
}

func commit(f *os.File, b []byte) error {
	if _, err := f.Write(b); err != nil {
		return err
	}
	return f.Sync()
}

func TestSystemDisk(t *testing.T) {
	testenv.Programs(t, "nbdfuse", "losetup", "mkfs.ext4", "/dev/fuse", "/dev/loop-control")
	if !testenv.InOwnMounts(t) {
		return
	}
	t.Run("full", func(t *testing.T) {
		s, f := onSystemDisk(t)
		nearly, err := s.Fill(2 << 20)
		must(t, err, commit(f, make([]byte, 1<<20)))
		wholly, err := s.Fill(0)
		must(t, err)
		if err := commit(f, make([]byte, 2*blockBytes)); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a write to a full disk: %v", err)
		}
		must(t, wholly(), nearly(), commit(f, make([]byte, 8<<20)))
	})
	t.Run("slow", func(t *testing.T) {
		s, f := onSystemDisk(t)
		undo, done := s.Slow(100*time.Millisecond), make(chan error, 1)
		shorter := time.After(100 * time.Millisecond) // due before the first of the commit's requests
		go func() { done <- commit(f, []byte("x")) }()
		must(t, <-done, undo())
		select {
		case <-shorter:
		default:
			t.Error("a commit was not delayed")
		}
	})
	t.Run("read-only", testReadOnly)
	t.Run("moved files are durable", func(t *testing.T) {
		s, f := onSystemDisk(t)
		must(t, f.Close(), s.MakeReadOnly(), s.Remount(t.Context()))
		if got := string(contents(t, f.Name())); got != "before" {
			t.Errorf("the file holds %q", got)
		}
	})
}

func testReadOnly(t *testing.T) {
	s, f := onSystemDisk(t)
	other := exec.Command("sleep", "infinity") // like another node, it has a copy of the mount
	other.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	p, err := machines.StartDaemon(other, filepath.Join(t.TempDir(), "log"), nil)
	must(t, err)
	defer func() { must(t, p.Kill()) }()
	must(t, commit(f, []byte(", synced")))
	unfill, err := s.Fill(0)
	must(t, err, s.MakeReadOnly())
	if err := commit(f, []byte(", refused")); !errors.Is(err, syscall.EROFS) && !errors.Is(err, syscall.EIO) { // it depends on the kernel
		t.Errorf("a write to a read-only disk: %v", err)
	}
	if _, err := s.Fill(0); !errors.Is(err, status.Unavailable) || !errors.Is(s.MakeReadOnly(), status.Unavailable) {
		t.Errorf("another fault of a read-only disk: %v", err)
	}
	must(t, f.Close(), s.Remount(t.Context()), unfill(), os.WriteFile(f.Name()+"2", make([]byte, 8<<20), 0o600))
	if got := string(contents(t, f.Name())); got != "before, synced" {
		t.Errorf("the file holds %q", got)
	}
}
