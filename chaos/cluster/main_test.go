package cluster

import (
	"context"
	"errors"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// This file has the helpers of this package's tests, which run real clusters. A test fails if it
// leaves a process behind.

// Names and sizes of the volume under test. The load's area straddles the boundary between the
// first two chunks.
const (
	volumeName  = "v"
	volumeBytes = 256 << 20
	chunkBytes  = 64 << 20
	areaBlocks  = 2048
	areaBase    = chunkBytes - areaBlocks/2*check.BlockBytes
	gateway     = "host-1"
)

// testMaxWait is the timeout of every wait for the cluster.
const testMaxWait = 2 * time.Minute

// startCluster starts a cluster with extra arguments for `cairn up`, and stops it at the end of the
// test. If the test failed, it prints the end of every log.
func startCluster(t *testing.T, args ...string) *Cluster {
	t.Helper()
	c, err := Start(t.Context(), Config{Bin: testenv.Binary(t), Args: args})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// startVolume creates the volume with three replicas and attaches it.
func startVolume(t *testing.T, c *Cluster) (uri string) {
	t.Helper()
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	return attach(t, c, gateway)
}

func attach(t *testing.T, c *Cluster, host string) (uri string) {
	t.Helper()
	uri, err := c.Attach(t.Context(), volumeName, host)
	if err != nil {
		t.Fatal(err)
	}
	return uri
}

// newLoad prepares a load on the volume. With ops 0 it runs until stopped.
func newLoad(t *testing.T, uri string, seed uint64, ops int) *check.Load {
	return check.NewLoad(check.Config{Dial: check.NBD(uri, nil), Seed: seed, Base: areaBase, Blocks: areaBlocks, Ops: ops, Log: t.Logf})
}

// awaitLoad waits until a condition is true. The load must last until then.
func awaitLoad(t *testing.T, l traffic.Verified, every time.Duration, what string, condition func() bool) {
	t.Helper()
	err := Poll(t.Context(), every, machines.Forever, what, func() (bool, error) { return condition(), l.Alive() })
	if err != nil {
		t.Fatal(err)
	}
}

// awaitOps waits until n more operations have completed.
func awaitOps(t *testing.T, l traffic.Verified, n int) {
	t.Helper()
	want := traffic.Completed(l.Load) + n
	awaitLoad(t, l, pollEvery, "more operations have completed", func() bool { return traffic.Completed(l.Load) >= want })
}

// awaitWaiting waits until most of the load's clients are blocked. The pause that blocks them must
// last until then.
func awaitWaiting(t *testing.T, l traffic.Verified, paused <-chan error) {
	t.Helper()
	awaitLoad(t, l, time.Millisecond, "most clients are blocked", func() bool {
		blocked := l.Waiting() >= 24 // of 32
		if !blocked && len(paused) > 0 {
			t.Fatalf("the pause ended early: %v", <-paused)
		}
		return blocked
	})
}

func waitInSync(t *testing.T, c *Cluster) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testMaxWait)
	defer cancel()
	if err := c.WaitInSync(ctx, volumeName); err != nil {
		t.Fatal(err)
	}
}

func readAll(t *testing.T, l *check.Load) map[uint64]check.Value {
	t.Helper()
	held, err := l.ReadAll(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return held
}

// readEverywhere attaches the volume on each host in turn and reads every block there. The local
// replica serves reads, so this reads every replica.
func readEverywhere(t *testing.T, c *Cluster, l *check.Load) {
	t.Helper()
	for _, host := range c.Names("host") {
		if err := c.Detach(t.Context(), volumeName); err != nil {
			t.Fatal(err)
		}
		l.SetDial(check.NBD(attach(t, c, host), nil))
		readAll(t, l)
	}
}

// linearizable checks the load's whole history.
func linearizable(t *testing.T, l *check.Load) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testMaxWait)
	defer cancel()
	err := check.Linearizable(ctx, l.History())
	if err == nil {
		return
	}
	if dir := os.Getenv("CAIRN_CHAOS_KEEP"); dir != "" {
		name := dir + "/history-" + strconv.Itoa(os.Getpid()) + ".json"
		err = errors.Join(err, l.History().Save(name))
		t.Logf("the history is in %s", name)
	}
	t.Fatal(err)
}
