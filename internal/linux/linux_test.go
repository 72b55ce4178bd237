package linux

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

func TestLockFileIsExclusive(t *testing.T) {
	path := filepath.Join(t.TempDir(), "lock")
	f, err := LockFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := LockFile(path); status.Of(err) != status.Held {
		t.Errorf("locked twice: %v", err)
	}
	reader, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	if err := Lock(reader, unix.LOCK_SH|unix.LOCK_NB); !errors.Is(err, unix.EWOULDBLOCK) {
		t.Errorf("shared while another has it alone: %v", err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if err := Lock(reader, unix.LOCK_SH|unix.LOCK_NB); err != nil {
		t.Errorf("nobody has it: %v", err)
	}
	if _, err := LockFile(path); status.Of(err) != status.Held {
		t.Errorf("alone while another shares it: %v", err)
	}
	if err := reader.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := LockFile(filepath.Join(path, "x")); err == nil || status.Of(err) == status.Held {
		t.Errorf("a lock below a file: %v", err)
	}
}

func TestReplace(t *testing.T) {
	path := filepath.Join(t.TempDir(), "f")
	for _, want := range []string{"first, longer", "second", ""} {
		if err := Replace(path, []byte(want)); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != want {
			t.Errorf("it holds %q (%v), want %q", got, err, want)
		}
	}
	if st, err := os.Stat(path); err != nil || st.Mode().Perm() != 0o600 {
		t.Errorf("mode %v, %v: others may read it", st.Mode(), err)
	}
	if _, err := os.Stat(path + ".new"); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("what was written on the way is left: %v", err)
	}
	if err := Replace(filepath.Join(path, "x"), nil); err == nil {
		t.Error("a file below a file was written")
	}
}

func TestBoot(t *testing.T) {
	a, err := BootID()
	if err != nil || len(a) != 36 {
		t.Errorf("boot id %q, %v", a, err)
	}
	if b, err := BootID(); err != nil || a != b {
		t.Errorf("boot ids %q and %q, %v", a, b, err)
	}
	was := SinceBoot()
	if now := SinceBoot(); was <= 0 || now < was || now-was > time.Hour {
		t.Errorf("the clock since boot went from %v to %v", was, now)
	}
}

// A process name may look like the fields that follow it.
func TestProcess(t *testing.T) {
	const rest = " 1 7 7 0 -1 0 0 0 0 0 150 25 7 8 20 0 1 0 4242 0 3\n"
	for _, c := range []struct {
		name, state string
		ended       bool
	}{{"qemu-nbd", "S", false}, {"a b) Z 1 (x", "R", false}, {"gone", "Z", true}, {"gone", "X", true}} {
		want := Process{Started: 4242, CPU: 1750 * time.Millisecond, Memory: 3 * uint64(os.Getpagesize()), Ended: c.ended}
		if got, err := parseStat("7 (" + c.name + ") " + c.state + rest); err != nil || got != want {
			t.Errorf("%s in state %s: %+v, %v; want %+v", c.name, c.state, got, err, want)
		}
	}
	if _, err := parseStat("7 (x) S 1"); err == nil {
		t.Error("a short line passed")
	}
	if me, err := ReadProcess(os.Getpid()); err != nil || me.Started == 0 || me.Ended {
		t.Errorf("this process: %+v, %v", me, err)
	}
}
