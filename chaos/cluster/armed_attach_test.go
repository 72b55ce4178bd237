package cluster

import (
	"bytes"
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/nbd/client"
)

// A volume is armed on the target of a live migration. The target can read it while the source
// still writes, cannot take it while the source is writing, and takes it with its first write once
// the source has stopped. Earlier writes are preserved.
func TestArmedAttachment(t *testing.T) {
	c := startCluster(t)
	source, err := client.Dial(t.Context(), startVolume(t, c), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	block := func(b byte) []byte { return bytes.Repeat([]byte{b}, 4096) }
	write := func(to *client.Client, b byte, off int64) error { _, err := to.WriteAt(block(b), off); return err }
	arm := func() *client.Client {
		uri, err := c.Cairn(t.Context(), "volume", "attach", volumeName, "--host", "host-2", "--armed")
		if err != nil {
			t.Fatal(err)
		}
		x, err := client.Dial(t.Context(), strings.TrimSpace(uri), nil)
		if err != nil {
			t.Fatal(err)
		}
		return x
	}
	reads := func(x *client.Client, want byte, off int64) {
		t.Helper()
		got := make([]byte, 4096)
		if _, err := x.ReadAt(got, off); err != nil || !bytes.Equal(got, block(want)) {
			t.Fatalf("at %d: %v, %x, want %x", off, err, got[0], want)
		}
	}
	holder := func(want string) {
		t.Helper()
		if v, err := c.ShowVolume(t.Context(), volumeName); err != nil || v.Holder != want {
			t.Fatalf("the volume is on %q, not %s: %v", v.Holder, want, err)
		}
	}
	target := arm()
	defer target.Close()
	for i := range byte(3) { // armed, while the source keeps writing
		if err := write(source, i+1, 0); err != nil {
			t.Fatal(err)
		}
		reads(target, i+1, 0)
	}
	holder("host-1")

	stop := keepWriting(t, c, func() error { return write(source, 9, 8192) })
	if err := write(target, 7, 0); err == nil {
		t.Error("a volume was taken from a client that writes")
	}
	stop()
	holder("host-1")

	if err := write(target, 8, 4096); err != nil { // the source has stopped
		t.Fatal(err)
	}
	holder("host-2")
	reads(target, 3, 0)
	reads(target, 8, 4096)
	reads(target, 9, 8192)
	if err := write(source, 5, 0); err == nil {
		t.Error("the source still writes")
	}
}

// keepWriting starts writers and returns once they are queued behind an IOPS limit. From then on
// the client always has a request in flight, however this process is scheduled, and rarely gets a
// reply.
func keepWriting(t *testing.T, c *Cluster, write func() error) (stop func()) {
	t.Helper()
	bound := func(iops string) {
		if _, err := c.Cairn(t.Context(), "volume", "set", volumeName, "--iops", iops); err != nil {
			t.Fatal(err)
		}
	}
	bound("8")
	var writers sync.WaitGroup
	var stopped atomic.Bool
	queued, areQueued := context.WithCancel(t.Context())
	defer areQueued()
	for range 32 {
		writers.Go(func() {
			for !stopped.Load() {
				began := time.Now()
				if err := write(); err != nil {
					t.Errorf("the client that holds the volume: %v", err)
					stopped.Store(true)
				}
				if time.Since(began) > time.Second || stopped.Load() {
					areQueued()
				}
			}
		})
	}
	<-queued.Done()
	return func() { stopped.Store(true); bound("0"); writers.Wait() }
}

// An armed attachment survives restarts of its host's process: the waiting machine reconnects and
// gets its disk.
func TestArmedAttachmentSurvivesHostRestart(t *testing.T) {
	c := startCluster(t)
	source, err := client.Dial(t.Context(), startVolume(t, c), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	block := bytes.Repeat([]byte{7}, 4096)
	if _, err := source.WriteAt(block, 0); err != nil {
		t.Fatal(err)
	}
	uri, err := c.Cairn(t.Context(), "volume", "attach", volumeName, "--host", "host-2", "--armed")
	if err != nil {
		t.Fatal(err)
	}
	for range 2 { // a second restart too
		if err := c.Kill("host-2"); err != nil {
			t.Fatal(err)
		}
		target, err := client.Dial(t.Context(), strings.TrimSpace(uri), nil)
		if err != nil {
			t.Fatal(err)
		}
		got := make([]byte, 4096)
		if _, err := target.ReadAt(got, 0); err != nil || !bytes.Equal(got, block) {
			t.Fatalf("after a restart: %v, %x", err, got[0])
		}
		if v, err := c.ShowVolume(t.Context(), volumeName); err != nil || v.Holder != "host-1" {
			t.Fatalf("the volume is on %q, %v", v.Holder, err)
		}
		if err := target.Close(); err != nil {
			t.Error(err)
		}
	}
	target, err := client.Dial(t.Context(), strings.TrimSpace(uri), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	if _, err := target.WriteAt(block, 4096); err != nil { // the source is idle
		t.Fatal(err)
	}
	if v, err := c.ShowVolume(t.Context(), volumeName); err != nil || v.Holder != "host-2" {
		t.Errorf("after a write there the volume is on %q, %v", v.Holder, err)
	}
}

// The guest of a migration keeps its disk if the source is detached before the guest uses it on the
// target, and the leader no longer knows of the arming.
func TestArmedAttachmentSurvivesElectionAndDetachOfTheSource(t *testing.T) {
	c := startCluster(t)
	startVolume(t, c)
	uri, err := c.Cairn(t.Context(), "volume", "attach", volumeName, "--host", "host-2", "--armed")
	if err != nil {
		t.Fatal(err)
	}
	target, err := client.Dial(t.Context(), strings.TrimSpace(uri), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	if err := killLeader(c); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Cairn(t.Context(), "volume", "detach", volumeName, "--host", "host-1"); err != nil {
		t.Fatal(err)
	}
	if _, err := target.WriteAt(bytes.Repeat([]byte{7}, 4096), 0); err != nil {
		t.Fatal(err)
	}
}

// A detach that names no host does not report success if the volume has only moved to its armed target.
func TestDetachReportsAMoveToTheArmedHost(t *testing.T) {
	c := startCluster(t)
	startVolume(t, c)
	if _, err := c.Cairn(t.Context(), "volume", "attach", volumeName, "--host", "host-2", "--armed"); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Cairn(t.Context(), "volume", "detach", volumeName); err == nil || !strings.Contains(err.Error(), "has moved to host host-2") {
		t.Errorf("the detach returned %v", err)
	}
}
