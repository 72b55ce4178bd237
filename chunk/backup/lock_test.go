package backup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

func init() { lockWatch = time.Millisecond }

// plant writes another process's lock.
func plant(t *testing.T, b Bucket, h holder) {
	t.Helper()
	raw, err := json.Marshal(&h)
	if err == nil {
		err = b.Put(context.Background(), "locks/THEIRSTHEIRSTHEIRSTHEIRS22", raw)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// endedPid returns the pid of a process that has exited.
func endedPid(t *testing.T) int {
	t.Helper()
	cmd := exec.Command("true")
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
	return cmd.Process.Pid
}

// A lock is respected while its local or remote holder is alive, and the error names the holder. It
// is removed when the holder is dead, or when forced.
func TestLockRespectsLiveHoldersAndBreaksStaleOnes(t *testing.T) {
	ctx := context.Background()
	recent, old := time.Now().Add(-lockStale/2).UnixNano(), time.Now().Add(-2*lockStale).UnixNano()
	theirs := func(volume, machine string, pid int, seen int64) holder {
		return holder{Volume: volume, Who: "eve@elsewhere", Machine: machine, Pid: pid, SinceUnixNs: old, SeenUnixNs: seen}
	}
	same := func(h holder, off uint64) holder {
		h.Started, _ = processStart(h.Pid)
		h.Started += off
		return h
	}
	for _, c := range []struct {
		what   string
		is     holder
		volume string // the volume to lock
		held   bool
	}{
		{"a process that lives", theirs("v", machine(), os.Getpid(), recent), "v", true},
		{"a process that lives and was stopped for long", same(theirs("v", machine(), os.Getpid(), old), 0), "v", true},
		{"a killed process whose pid another one has", same(theirs("v", machine(), os.Getpid(), recent), 1), "v", false},
		{"an older cairn's, whose pid somebody has, not seen for long", theirs("v", machine(), os.Getpid(), old), "v", false},
		{"a process that was killed", theirs("v", machine(), endedPid(t), recent), "v", false},
		{"another machine's", theirs("v", "other", 1, recent), "v", true},
		{"another machine's that was not seen for long", theirs("v", "other", 1, old), "v", false},
		{"another machine's, whose clock was far ahead when it died", theirs("v", "other", 1, time.Now().Add(24*time.Hour).UnixNano()), "v", false},
		{"another volume's", theirs("w", "other", 1, recent), "v", false},
		{"a removal", theirs("", "other", 1, recent), "v", true},
		{"a backup, for a removal", theirs("w", "other", 1, recent), "", true},
	} {
		r := &Repo{b: newMemory()}
		plant(t, r.b, c.is)
		_, l, err := r.Lock(ctx, c.volume, "me@here", false)
		if c.held {
			if status.Of(err) != status.Held || !strings.Contains(err.Error(), "eve@elsewhere, process") || !strings.Contains(err.Error(), "--break-lock") {
				t.Errorf("%s: %v", c.what, err)
			}
			if names := r.b.(*memory).objects; len(names) != 1 {
				t.Errorf("%s: a refused lock leaves %d locks", c.what, len(names))
			}
			if _, l, err = r.Lock(ctx, c.volume, "me@here", true); err != nil || len(l.Broken) != 1 {
				t.Fatalf("%s, to be broken: %v", c.what, err)
			}
		} else if err != nil {
			t.Fatalf("%s: %v", c.what, err)
		}
		if err := l.Unlock(); err != nil {
			t.Fatal(err)
		}
		left := 0
		if c.is.Volume == "w" && c.volume == "v" {
			left = 1
		}
		if names := r.b.(*memory).objects; len(names) != left {
			t.Errorf("%s: after the end %d locks are left", c.what, len(names))
		}
	}
	r := &Repo{b: newMemory()}
	if err := r.b.Put(ctx, "locks/DAMAGEDDAMAGEDDAMAGED22222", []byte("{")); err != nil {
		t.Fatal(err)
	}
	if _, _, err := r.Lock(ctx, "v", "me", false); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), "locks/DAMAGEDDAMAGEDDAMAGED22222") {
		t.Errorf("a damaged lock: %v", err)
	}
}

// At most one of many concurrent contenders holds the lock. A holder whose lock is broken notices.
func TestLockIsExclusive(t *testing.T) {
	ctx := context.Background()
	r := &Repo{b: newMemory()}
	var mu sync.Mutex
	holds := 0
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			_, l, err := r.Lock(ctx, "v", "me", false)
			if status.Of(err) == status.Held {
				return
			}
			if err != nil {
				t.Error(err)
				return
			}
			mu.Lock()
			if holds++; holds > 1 {
				t.Error("two hold it")
			}
			mu.Unlock()
			mu.Lock()
			holds--
			mu.Unlock()
			if err := l.Unlock(); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	held, l, err := r.Lock(ctx, "v", "me", false)
	if err != nil {
		t.Fatal(err)
	}
	if err := l.refresh(held); err != nil {
		t.Fatalf("a lock that is there: %v", err)
	}
	if _, _, err := r.Lock(ctx, "v", "you", true); err != nil {
		t.Fatal(err)
	}
	if err := l.refresh(held); status.Of(err) != status.Held {
		t.Fatalf("a lock that was broken: %v", err)
	}
	if err := l.Unlock(); err != nil || held.Err() == nil {
		t.Fatalf("after the end: %v, %v", err, held.Err())
	}
}

// The next backup removes a killed process's temporary files and keeps those of a live process.
// None of them is listed as an object.
func TestOpenDirRemovesStaleTempFiles(t *testing.T) {
	path := t.TempDir()
	dir, err := OpenDir(path, true)
	if err != nil {
		t.Fatal(err)
	}
	ctx := context.Background()
	if err := dir.Put(ctx, "data/ab/x", []byte("x")); err != nil {
		t.Fatal(err)
	}
	name := func(pid int, owner string) string {
		return filepath.Join(path, tempDir, fmt.Sprintf("%s%d-1", owner, pid))
	}
	killed, lives, far, gone := name(endedPid(t), tempOwner()), name(os.Getpid(), tempOwner()), name(1, "elsewhere-"), name(2, "elsewhere-")
	again := lives + "0" // left by a killed process whose pid is now ours
	for _, f := range []string{killed, lives, far, gone, again} {
		if err := os.WriteFile(f, []byte("half"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	long := time.Now().Add(-2 * tempStale)
	if err := errors.Join(os.Chtimes(gone, long, long), os.Chtimes(again, long, long)); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenDir(path, false); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(killed); err != nil {
		t.Fatalf("who only reads has removed a file: %v", err)
	}
	if dir, err = OpenDir(path, true); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		file  string
		stays bool
	}{{killed, false}, {lives, true}, {far, true}, {gone, false}, {again, false}} {
		if _, err := os.Stat(c.file); (err == nil) != c.stays || err != nil && !errors.Is(err, os.ErrNotExist) {
			t.Errorf("%s: %v, is to stay: %v", c.file, err, c.stays)
		}
	}
	var names []string
	if err := dir.List(ctx, "", func(n string) error { names = append(names, n); return nil }); err != nil || len(names) != 1 {
		t.Fatalf("objects: %v, %v", names, err)
	}
}

// refreshed is a bucket in which another process refreshes its lock between any two reads.
type refreshed struct{ *memory }

func (r refreshed) Get(ctx context.Context, name string) ([]byte, error) {
	raw, err := r.memory.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	var h holder
	if err := json.Unmarshal(raw, &h); err != nil {
		return nil, err
	}
	h.SeenUnixNs += int64(lockRefresh)
	again, err := json.Marshal(&h)
	return raw, errors.Join(err, r.Put(ctx, name, again))
}

// A live holder keeps its lock even if its clock is an hour behind.
func TestLockToleratesClockSkew(t *testing.T) {
	r := &Repo{b: refreshed{newMemory()}}
	plant(t, r.b, holder{Volume: "v", Who: "eve@elsewhere", Machine: "other", Pid: 1, SeenUnixNs: time.Now().Add(-time.Hour).UnixNano()})
	if _, _, err := r.Lock(t.Context(), "", "me", false); status.Of(err) != status.Held {
		t.Errorf("objects are removed while a backup is made: %v", err)
	}
}
