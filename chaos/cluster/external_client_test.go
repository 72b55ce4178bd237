// This file tests volumes that are attached on machines outside the cluster with `cairn device`.

package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/nbd/client"
)

// externalClient is a user on a machine that is not a host. It knows the cluster only through its login.
type externalClient struct {
	t   *testing.T
	c   *Cluster
	dir string
}

func newExternalClient(t *testing.T, c *Cluster) *externalClient {
	t.Helper()
	dir, err := os.MkdirTemp("", "out") // short, because it holds sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	o := &externalClient{t, c, dir}
	token, err := c.Cairn(t.Context(), "user", "add", filepath.Base(dir), "--role", "attach")
	if err != nil {
		t.Fatal(err)
	}
	o.ok("login", strings.TrimSpace(token))
	return o
}

func (o *externalClient) command(args ...string) *exec.Cmd {
	cmd := exec.Command(o.c.cfg.Bin, args...)
	cmd.Env = []string{"HOME=" + o.dir, "PATH=" + os.Getenv("PATH"), "XDG_RUNTIME_DIR=" + o.dir}
	return cmd
}

func (o *externalClient) ok(args ...string) string {
	o.t.Helper()
	var said bytes.Buffer
	cmd := o.command(args...)
	cmd.Stderr = &said
	out, err := cmd.Output()
	if err != nil {
		o.t.Fatalf("cairn %s: %v: %s", strings.Join(args, " "), err, said.String())
	}
	return strings.TrimSpace(string(out))
}

// serve runs the machine's device service until the returned function kills it.
func (o *externalClient) serve() (kill func()) {
	o.t.Helper()
	log, err := os.OpenFile(filepath.Join(o.dir, "log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		o.t.Fatal(err)
	}
	cmd := o.command("device", "serve", "--service", o.dir)
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // it ends with the thread that starts it
	started, ended := make(chan error), make(chan struct{})
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // it is killed
		}
		close(ended)
	}()
	if err := errors.Join(<-started, log.Close()); err != nil {
		o.t.Fatal(err)
	}
	kill = func() {
		if err := cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
			o.t.Error(err)
		}
		<-ended
	}
	o.t.Cleanup(func() {
		kill()
		if b, err := os.ReadFile(filepath.Join(o.dir, "log")); o.t.Failed() && err == nil {
			o.t.Logf("the service said:\n%s", b)
		}
	})
	ctx, cancel := context.WithTimeout(o.t.Context(), testMaxWait)
	defer cancel()
	err = o.c.Await(ctx, "the service", func(context.Context) (bool, string, error) {
		return testenv.Listens(filepath.Join(o.dir, "control.sock")), "no socket", nil
	})
	if err != nil {
		o.t.Fatal(err)
	}
	return kill
}

func (o *externalClient) attach(volume string, args ...string) (uri string) {
	o.t.Helper()
	return o.ok(append([]string{"device", "attach", volume, "--socket", "--service", o.dir}, args...)...)
}

// attached is the output of `cairn device ls` for the only volume.
type attached struct {
	Host          string
	State         string
	Moves         int
	LongestWaitMs float64
}

func (o *externalClient) look() attached {
	o.t.Helper()
	var all []attached
	text := o.ok("device", "ls", "-o", "json", "--service", o.dir)
	if err := json.Unmarshal([]byte(text), &all); err != nil || len(all) != 1 {
		o.t.Fatalf("device ls: %v: %s", err, text)
	}
	return all[0]
}

// The gateway of an external client is killed and stays down. Another gateway takes over, and the
// client sees a pause but no error. No write is lost or applied late.
func TestExternalClientSurvivesGatewayKills(t *testing.T) {
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	o := newExternalClient(t, c)
	o.serve()
	l := check.NewLoad(check.Config{Dial: check.NBD(o.attach(volumeName), nil), Seed: 7, Base: areaBase, Blocks: areaBlocks, Conns: 1, Depth: 8, Log: t.Logf})
	running := traffic.StartVerified(t.Context(), l)
	awaitOps(t, running, 500)
	for range 4 {
		at := o.look()
		if err := c.Hold(at.Host); err != nil {
			t.Fatal(err)
		}
		from := l.History().NowNs()
		if err := c.Kill(at.Host); err != nil {
			t.Fatal(err)
		}
		awaitOps(t, running, 500)
		now := o.look()
		t.Logf("%s killed: %s serves, longest operation %v", at.Host, now.Host, l.History().Longest(from, l.History().NowNs()).Round(time.Millisecond))
		if now.Host == at.Host || now.State != "connected" {
			t.Errorf("after the end of %s: %+v", at.Host, now)
		}
		if err := c.Release(at.Host); err != nil {
			t.Fatal(err)
		}
		waitInSync(t, c)
	}
	if err := running.Stop(); err != nil {
		t.Fatal(err)
	}
	for _, k := range l.Stats().Kinds {
		if k.Unknown+k.Refused > 0 {
			t.Errorf("%s: %d cut off, %d refused", k.Kind, k.Unknown, k.Refused)
		}
	}
	readAll(t, l)
	linearizable(t, l)
	o.ok("device", "detach", volumeName, "--service", o.dir)
	if v, err := c.ShowVolume(t.Context(), volumeName); err != nil || v.Holder != "" {
		t.Errorf("after detaching it is on %q, %v", v.Holder, err)
	}
}

// A hung gateway closes no connections, as if its machine were gone. The client fails over to
// another gateway, and the old one changes nothing when it resumes.
func TestLongExternalClientSurvivesGatewayHang(t *testing.T) {
	testenv.Long(t)
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	o := newExternalClient(t, c)
	o.serve()
	l := check.NewLoad(check.Config{Dial: check.NBD(o.attach(volumeName), nil), Seed: 9, Base: areaBase, Blocks: areaBlocks, Conns: 1, Depth: 8, Log: t.Logf})
	running := traffic.StartVerified(t.Context(), l)
	awaitOps(t, running, 500)
	at := o.look()
	from := l.History().NowNs()
	paused := make(chan error, 1)
	go func() { paused <- c.Pause(at.Host, 15*time.Second) }()
	err := c.Await(t.Context(), "another gateway", func(context.Context) (bool, string, error) {
		now := o.look()
		return now.Host != at.Host && now.State == "connected", now.State, nil
	})
	if err != nil {
		t.Fatal(err)
	}
	awaitOps(t, running, 500)
	t.Logf("%s hangs: %s serves, longest operation %v", at.Host, o.look().Host, l.History().Longest(from, l.History().NowNs()).Round(time.Millisecond))
	if err := <-paused; err != nil {
		t.Fatal(err)
	}
	awaitOps(t, running, 500)
	waitInSync(t, c)
	if err := running.Stop(); err != nil {
		t.Fatal(err)
	}
	readAll(t, l)
	linearizable(t, l)
}

// A volume that is open on one machine can be taken only with --force, which needs more than the role
// attach, and the machine that lost it can no longer write.
func TestExternalClientAttachIsExclusive(t *testing.T) {
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	one, two := newExternalClient(t, c), newExternalClient(t, c)
	one.serve()
	two.serve()
	write := func(uri string, b byte) error {
		x, err := client.Dial(t.Context(), uri, nil)
		if err != nil {
			return err
		}
		_, err = x.WriteAt(bytes.Repeat([]byte{b}, 4096), 0)
		return errors.Join(err, x.Close())
	}
	first := one.attach(volumeName)
	if err := write(first, 1); err != nil {
		t.Fatal(err)
	}
	if out, err := two.command("device", "attach", volumeName, "--socket", "--service", two.dir).CombinedOutput(); err == nil || !strings.Contains(string(out), filepath.Base(one.dir)) && !strings.Contains(string(out), "attached by") {
		t.Errorf("another machine attaches it: %v, %s", err, out)
	}
	two.mayNotTake(volumeName)
	two.setRole("operator")
	second := two.attach(volumeName, "--force")
	two.setRole("attach") // its connections are closed, and it continues with the new role
	if err := write(second, 2); err != nil {
		t.Fatal(err)
	}
	if err := write(first, 3); err == nil {
		t.Error("a machine still writes to a volume that it has lost")
	}
	if err := write(second, 4); err != nil {
		t.Error(err)
	}
	if at := one.look(); at.State != "lost" {
		t.Errorf("the machine that has lost it says %+v", at)
	}
	gateway := two.look().Host
	if err := errors.Join(c.Hold(gateway), c.Kill(gateway)); err != nil {
		t.Fatal(err)
	}
	one.mayNotTake(volumeName)
	two.ok("device", "detach", volumeName, "--force", "--service", two.dir)
	var v struct{ Client string } // a host may hold it by now, to repair it
	if err := c.Query(t.Context(), &v, "volume", "show", volumeName); err != nil || v.Client != "" {
		t.Errorf("after its own client has detached it, it is attached for %q, %v", v.Client, err)
	}
}

func (o *externalClient) setRole(role string) {
	o.t.Helper()
	if _, err := o.c.Cairn(o.t.Context(), "user", "set", filepath.Base(o.dir), "--role", role); err != nil {
		o.t.Fatal(err)
	}
}

func (o *externalClient) mayNotTake(volume string) {
	o.t.Helper()
	out, err := o.command("device", "attach", volume, "--force", "--socket", "--service", o.dir).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "only volumes that it has attached itself") {
		o.t.Errorf("the role attach takes another user's volume: %v, %s", err, out)
	}
}

// A machine's device service is killed. Programs reconnect to its successor and continue.
func TestExternalClientSurvivesServiceKill(t *testing.T) {
	c := startCluster(t)
	if err := c.CreateVolume(t.Context(), volumeName, volumeBytes, 3); err != nil {
		t.Fatal(err)
	}
	o := newExternalClient(t, c)
	kill := o.serve()
	l := check.NewLoad(check.Config{Dial: check.PatientNBD(o.attach(volumeName), testMaxWait), Seed: 8, Base: areaBase, Blocks: areaBlocks, Conns: 1, Depth: 8, Log: t.Logf})
	running := traffic.StartVerified(t.Context(), l)
	for range 3 {
		awaitOps(t, running, 300)
		kill()
		kill = o.serve()
	}
	awaitOps(t, running, 300)
	if err := running.Stop(); err != nil {
		t.Fatal(err)
	}
	readAll(t, l)
	linearizable(t, l)
}
