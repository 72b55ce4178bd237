package cluster

import (
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// The gateway is killed repeatedly under verified load, and clients must notice only a pause. The
// clients are QEMU's block layer with reconnect-delay, and cairn's own reconnecting client.
func TestGatewayKilled(t *testing.T) {
	kills := testenv.Rounds(t, 3, 100)
	c := startCluster(t)
	uri := startVolume(t, c)
	t.Run("qemu-storage-daemon", func(t *testing.T) {
		killGateway(t, c, check.NBD(storageDaemon(t, filepath.Join(c.Dir(), gateway, "nbd.sock")), nil), areaBase, kills)
	})
	t.Run("own client", func(t *testing.T) {
		killGateway(t, c, check.PatientNBD(uri, testMaxWait), 2*chunkBytes, (kills+1)/2)
	})
}

func killGateway(t *testing.T, c *Cluster, dial func(context.Context) (check.Device, error), base int64, kills int) {
	l := check.NewLoad(check.Config{Dial: dial, Seed: 31, Base: base, Blocks: areaBlocks, Conns: 1, Depth: 8, Log: t.Logf})
	running := traffic.StartVerified(t.Context(), l)
	var stalls []time.Duration
	for n := range kills {
		awaitOps(t, running, 500)
		from := l.History().NowNs()
		if err := c.Kill(gateway); err != nil { // its supervisor restarts it
			t.Fatal(err)
		}
		awaitOps(t, running, 200) // some complete before the kill takes effect
		stalls = append(stalls, l.History().Longest(from, l.History().NowNs()))
		t.Logf("kill %d of %d: longest operation %v", n+1, kills, stalls[n].Round(time.Millisecond))
		waitInSync(t, c)
	}
	if err := running.Stop(); err != nil {
		t.Fatal(err)
	}
	st := l.Stats()
	for _, k := range st.Kinds {
		if k.Unknown+k.Refused > 0 {
			t.Errorf("%s: %d cut off, %d refused", k.Kind, k.Unknown, k.Refused)
		}
	}
	if st.Reconnects > 0 {
		t.Errorf("the client saw %d lost connections", st.Reconnects)
	}
	readAll(t, l)
	linearizable(t, l)
	slices.Sort(stalls)
	t.Logf("%d kills: longest operation %v at the median, %v at p95, %v at most", kills,
		stalls[len(stalls)/2].Round(time.Millisecond), stalls[len(stalls)*95/100].Round(time.Millisecond), stalls[len(stalls)-1].Round(time.Millisecond))
}

// storageDaemon runs qemu-storage-daemon as a proxy for the volume until the test ends, and returns
// the URI of its export.
func storageDaemon(t *testing.T, socket string) string {
	t.Helper()
	testenv.Programs(t, "qemu-storage-daemon")
	dir, err := os.MkdirTemp("", "qsd")
	if err != nil {
		t.Fatal(err)
	}
	own := filepath.Join(dir, "s")
	cmd := exec.Command("qemu-storage-daemon", "--blockdev", "driver=nbd,node-name=n,server.type=unix,server.path="+socket+",export="+volumeName+",reconnect-delay=120,discard=unmap",
		"--nbd-server", "addr.type=unix,addr.path="+own, "--export", "type=nbd,id=e,node-name=n,name="+volumeName+",writable=on")
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // it ends with the thread that starts it
	started, ended := make(chan error), make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			ended <- cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		t.Fatalf("qemu-storage-daemon: %v", err)
	}
	t.Cleanup(func() {
		if err := cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
			t.Error(err)
		}
		var exit *exec.ExitError
		if err := <-ended; err != nil && !errors.As(err, &exit) {
			t.Error(err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	wait := machines.Wait{Every: pollEvery, Timeout: testMaxWait}
	if err := wait.Until(t.Context(), "qemu-storage-daemon serves", func() error {
		nc, err := net.Dial("unix", own)
		if err != nil {
			return err
		}
		return nc.Close()
	}); err != nil {
		t.Fatal(err)
	}
	return "nbd+unix:///" + volumeName + "?socket=" + own
}
