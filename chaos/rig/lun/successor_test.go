// This file tests a host process that is killed while its drive hangs.

package lun_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/mount"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// supervised is a cluster of one host, which `cairn up` restarts.
type supervised struct {
	*cluster.Cluster
	t *testing.T
}

func startSupervised(t *testing.T) *supervised {
	cfg := cluster.Config{Bin: testenv.Binary(t), Dir: filepath.Join(t.TempDir(), "c"), Hosts: 1, Metas: 1, Args: []string{"--store-size", "1G"}, UpTimeout: 2 * time.Minute}
	mountMemory(t, mount.StageDir)
	c, err := cluster.Start(t.Context(), cfg)
	must(t, err)
	t.Cleanup(func() {
		if err := c.Close(); err != nil || t.Failed() {
			t.Errorf("the cluster has ended: %v\n%s", err, c.Tail())
		}
	})
	return &supervised{c, t}
}

func (c *supervised) run(args ...string) string {
	c.t.Helper()
	out, err := c.CairnWithin(c.t.Context(), 2*time.Minute, args...)
	must(c.t, err)
	return strings.TrimSpace(out)
}

type listedStore struct{ ID, State string }

func (c *supervised) stores() (all []listedStore) {
	must(c.t, json.Unmarshal([]byte(c.run("store", "ls", "-o", "json")), &all))
	return all
}

func (c *supervised) awaitStore(id, state string) {
	c.t.Helper()
	await(c.t, "the store to be "+state, func() bool {
		return slices.ContainsFunc(c.stores(), func(s listedStore) bool { return s.ID == id && strings.HasPrefix(s.State, state) })
	})
}

// volume creates and attaches a volume, commits its first block, and returns its URI and a connection.
func (c *supervised) volume(name string) (string, *nbdclient.Client) {
	c.run("volume", "create", name, "--size", "64M", "--replicas", "1")
	uri := c.run("volume", "attach", name)
	conn := c.dial(uri)
	_, err := conn.WriteAt(content(0), 0)
	must(c.t, err, conn.Flush())
	return uri, conn
}

func (c *supervised) dial(uri string) (conn *nbdclient.Client) {
	c.t.Helper()
	await(c.t, "the volume to be served", func() bool {
		var err error
		conn, err = nbdclient.Dial(c.t.Context(), uri, nil)
		return err == nil
	})
	c.t.Cleanup(func() { _ = conn.Close() }) // it fails if the host was killed
	return conn
}

func (c *supervised) wantBlock(conn *nbdclient.Client, off int64, want []byte) {
	c.t.Helper()
	got := make([]byte, len(want))
	if _, err := conn.ReadAt(got, off); err != nil || !bytes.Equal(got, want) {
		c.t.Errorf("the block at %d is lost: %v", off, err)
	}
}

// The kernel cannot end the host. Its clients are disconnected all the same, and the next process serves the
// other store, with the writes in its staging area. The store on the drive stays locked until the drive responds.
func TestLongKilledHostDoesNotBlockItsSuccessor(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "nbdkit", "nbdfuse", "mkfs.ext4", "mkfs.xfs", "/dev/fuse", "/dev/loop-control")
	if !testenv.InOwnMounts(t) {
		return
	}
	for _, f := range formats {
		f.bytes = 640 << 20 // room for a chunk
		t.Run(f.name, func(t *testing.T) { killHostOnHungDrive(t, newDrive(t, f)) })
	}
}

func killHostOnHungDrive(t *testing.T, d *drive) {
	c := startSupervised(t)
	healthy, add := c.stores()[0].ID, []string{"store", "add", d.path(), "--host", "host-1", "--class", "slow"}
	if d.mkfs != nil {
		add = append(add, "--size", "256M")
	}
	sick := c.run(add...)
	c.awaitStore(sick, "ok")
	c.run("store", "drain", healthy)
	stuckURI, stuck := c.volume("stuck")
	c.run("store", "resume", healthy)
	goodURI, good := c.volume("good")
	pidFile, err := os.ReadFile(filepath.Join(c.Dir(), "run", "host-1.pid"))
	pid, parseErr := strconv.Atoi(strings.TrimSpace(string(pidFile)))
	must(t, err, parseErr)

	end := sync.OnceFunc(d.hang())
	defer end()
	committed := make(chan error, 1)
	go func() {
		_, err := stuck.WriteAt(content(1), 4096)
		committed <- errors.Join(err, stuck.Flush())
	}()
	d.awaitRequest()
	await(t, "`cairn why` to report the commit", func() bool {
		out, err := c.Command(t.Context(), "why", "stuck").CombinedOutput()
		return err == nil && bytes.Contains(out, []byte("The oldest unfinished request has waited"))
	})
	_, err = good.WriteAt(content(1), 4096)
	must(t, err, syscall.Kill(pid, syscall.SIGKILL))
	await(t, "the client to be disconnected", func() bool { return len(committed) > 0 })
	if <-committed == nil {
		t.Error("a commit on a hung drive has succeeded")
	}

	c.awaitStore(sick, "hung")
	good = c.dial(goodURI)
	c.wantBlock(good, 4096, content(1))
	must(t, good.Flush())
	if _, err := os.Stat(fmt.Sprint("/proc/", pid)); err != nil {
		t.Errorf("the kernel has ended the old process: %v", err)
	}
	if f, err := disk.Open(d.path()); err == nil {
		t.Errorf("the store is not locked; closing it: %v", f.Close())
	} else if !errors.Is(err, status.Held) {
		t.Error(err)
	}

	end()
	c.awaitStore(sick, "ok")
	c.wantBlock(c.dial(stuckURI), 0, content(0))
}
