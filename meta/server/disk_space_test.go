package server

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/status"
)

// takeAll fills a file system completely, so that no block is left for a new page of a mapped file.
func takeAll(t *testing.T, root string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(root, "filler"), os.O_CREATE|os.O_WRONLY, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	free, err := freeBytes(root)
	if err != nil {
		t.Fatal(err)
	}
	if err := unix.Fallocate(int(f.Fd()), 0, 0, int64(free)); err != nil && !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	for n := 1 << 20; n > 0; { // also take the blocks that the file system kept in reserve
		if _, err := f.Seek(0, 2); err != nil {
			t.Fatal(err)
		}
		if _, err := f.Write(make([]byte, n)); err == nil {
			continue
		} else if !errors.Is(err, unix.ENOSPC) {
			t.Fatal(err)
		}
		n /= 2
	}
	if err := errors.Join(f.Sync(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

// smallDisks is a cluster of processes, each on its own small file system.
type smallDisks struct {
	*killable
	ctx   context.Context
	c     *client.Client
	roots []string
	made  int // volumes created
}

// work creates volumes from several clients at once.
func (d *smallDisks) work() {
	const clients, each = 8, 75 // with fewer, Badger would not need a new page
	var wg sync.WaitGroup
	for n := range clients {
		from := d.made + n*each
		wg.Go(func() {
			for i := range each {
				if _, err := d.c.Do(d.ctx, create(fmt.Sprintf("v%d", from+i))); err != nil {
					d.t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	d.made += clients * each
}

func (d *smallDisks) alive(when string) {
	d.t.Helper()
	for i := range d.procs {
		if d.ended(i) {
			d.t.Fatalf("%s: %s has ended", when, d.peers[i].ID)
		}
	}
}

// room deletes the file that fills a disk.
func (d *smallDisks) room(root string) {
	d.t.Helper()
	if err := os.Remove(filepath.Join(root, "filler")); err != nil {
		d.t.Fatal(err)
	}
}

// inOwnMounts reruns the test in a child process with its own mount namespace, and reports whether
// this process is that child.
func inOwnMounts(t *testing.T) bool {
	t.Parallel()
	return testenv.InOwnMounts(t)
}

// Other programs fill a real file system to the last byte, first on one node while the others
// continue, then on all. No node dies, commands are refused with a clear error, and reads are
// served. A node that is started on a full disk reports that, and all nodes resume automatically
// once there is space.
func TestFullDiskKillsNoNode(t *testing.T) {
	testenv.Programs(t, "mkfs.ext4", "mount", "/dev/loop-control")
	if !inOwnMounts(t) {
		return
	}
	d := &smallDisks{}
	d.killable = newKillable(t, func(dir string) { d.roots = append(d.roots, dir); mountSmall(t, dir) })
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	d.ctx, d.c = ctx, client.New(client.Config{Addrs: d.addrs(), Who: "test"})
	hostUp(t, ctx, d.c, 1)
	d.work() // the log has been compacted since, so it has pages to reuse

	full := (leading(t, ctx, d.c) + 1) % 3
	takeAll(t, d.roots[full])
	d.work()
	d.alive("one node's disk is full")
	d.room(d.roots[full])
	agree(t, ctx, d.c)

	for _, root := range d.roots {
		takeAll(t, root)
	}
	if _, err := d.c.Do(ctx, create("late")); !errors.Is(err, status.NoSpace) || !strings.Contains(err.Error(), "has only 0 MiB free on the metadata disk, and reserves 64 MiB: free some space there") {
		t.Errorf("a creation on full disks: %v", err)
	}
	if got := len(volumes(t, ctx, d.c)); got != d.made {
		t.Errorf("%d volumes are read from full disks, and %d were created", got, d.made)
	}
	d.alive("all disks are full")
	d.kill(full)
	if said := d.tryStart(full); !strings.Contains(said, "has 0 MiB free on the disk of "+d.dirs[full]+" and needs 32 MiB: free some space there, and it resumes automatically") {
		t.Errorf("a node started on a full disk says %q", said)
	}
	d.procs[full] = nil
	for _, root := range d.roots {
		d.room(root)
	}
	d.start(full)
	until(t, func() string { // the leader polls the others' free space periodically
		if _, err := d.c.Do(ctx, create("late")); err != nil {
			return "with room again: " + err.Error()
		}
		return ""
	})
	agree(t, ctx, d.c)
	d.alive("there is room again")
	if err := d.c.Close(); err != nil {
		t.Error(err)
	}
}

// mountSmall mounts a small ext4 file system on dir, in the process's mount namespace.
func mountSmall(t *testing.T, dir string) {
	t.Helper()
	img := dir + ".img"
	if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Truncate(img, 256<<20)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	for _, args := range [][]string{{"mkfs.ext4", "-q", "-F", img}, {"mount", "-o", "loop", img, dir}} {
		if out, err := exec.Command(args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
	}
}
