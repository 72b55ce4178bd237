package device

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// rig is a cluster with a Secret for its nodes.
type rig struct {
	*cluster.Cluster
	t      *testing.T
	secret string
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// shortDir returns a directory whose name leaves room for those of sockets.
func shortDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "dev")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })
	return dir
}

func newRig(t *testing.T, hosts int) *rig {
	// Stores that are larger than the machine's free space would look unevenly full, and placement would avoid some.
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t), Hosts: hosts, Args: []string{"--store-size", "2G"}})
	must(t, err)
	t.Cleanup(func() { must(t, c.Close()) })
	r := &rig{c, t, t.TempDir()}
	r.setSecret(r.login("nodes"))
	return r
}

func (r *rig) cairn(args ...string) string {
	r.t.Helper()
	out, err := r.Cairn(r.t.Context(), args...)
	must(r.t, err)
	return strings.TrimSpace(out)
}

// login returns the directory of a new credential with the role attach.
func (r *rig) login(user string) string { return r.loginAs(user, "attach") }

func (r *rig) loginAs(user, role string) string {
	dir := filepath.Join(r.t.TempDir(), "login")
	_, err := userops.NewLogin(r.t.Context(), r.cairn("user", "add", user, "--role", role), dir)
	must(r.t, err)
	return dir
}

// setSecret replaces the Secret as kubelet does.
func (r *rig) setSecret(login string) {
	next := filepath.Join(r.secret, "..next")
	must(r.t, os.Symlink(login, next), os.Rename(next, filepath.Join(r.secret, "..data")))
}

func (r *rig) await(what string, ok func() bool) {
	r.t.Helper()
	must(r.t, machines.Wait{Every: 20 * time.Millisecond, Logs: r.Tail}.UntilTrue(r.t.Context(), what, ok))
}

func connect(l *userops.Login) *metaclient.Client {
	return metaclient.New(metaclient.Config{Addrs: l.Meta, Keys: l.Keys, Who: "test", GiveUp: 4 * time.Second})
}

// pod is a running service, and its log.
type pod struct {
	*rig
	dir  string
	stop func()

	mu  sync.Mutex
	log bytes.Buffer
}

func (p *pod) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(b)
}

func (p *pod) said(text string) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return strings.Count(p.log.String(), text)
}

func (p *pod) awaitLog(text string) {
	p.t.Helper()
	p.await(fmt.Sprintf("%q in the log", text), func() bool { return p.said(text) > 0 })
}

// start runs a service until the test ends or stop is called. Without cfg.Node, it is a machine's own.
func (r *rig) start(cfg NodeConfig) *pod {
	r.t.Helper()
	p := &pod{rig: r, dir: cfg.Dir}
	cfg.Who, cfg.Mode, cfg.Log, cfg.Connect = "root@machine", 0o600, slog.New(slog.NewTextHandler(p, nil)), connect
	cfg.relocateEvery, cfg.restartWait = 100*time.Millisecond, 100*time.Millisecond
	ctx, cancel := context.WithCancel(context.Background())
	ready, ended := make(chan struct{}), make(chan error, 1)
	if cfg.Node != "" {
		cfg.Login = r.secret
		go func() { ended <- RunNode(ctx, cfg, func() { close(ready) }) }()
	} else {
		l, err := userops.OpenLogin(cfg.Login)
		must(r.t, err)
		cfg.Meta = connect(l)
		go func() { ended <- errors.Join(Run(ctx, cfg.Config, func() { close(ready) }), cfg.Meta.Close()) }()
	}
	select {
	case <-ready:
	case err := <-ended:
		cancel()
		r.t.Fatal(err)
	}
	p.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-ended; err != nil {
			r.t.Error(err)
		}
	})
	r.t.Cleanup(func() {
		if p.stop(); r.t.Failed() {
			p.mu.Lock()
			defer p.mu.Unlock()
			r.t.Logf("the service of node %q said:\n%s", cfg.Node, &p.log)
		}
	})
	return p
}

func (r *rig) node(name, dir string) *pod {
	r.t.Helper()
	return r.start(NodeConfig{Node: name, Dir: dir})
}

func (p *pod) call(f func(ctx context.Context, c *Client) error) error {
	ctx, cancel := context.WithTimeout(p.t.Context(), time.Minute)
	defer cancel()
	c, err := Dial(ctx, p.dir)
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, c), c.Close())
}

func (p *pod) tryAttach(volume string) (d *pb.Device, err error) {
	err = p.call(func(ctx context.Context, c *Client) error {
		rep, err := c.AttachDevice(ctx, &pb.AttachDeviceRequest{Volume: volume})
		d = rep.GetDevice()
		return Answer(rep, err)
	})
	return d, err
}

func (p *pod) attach(volume string) *pb.Device {
	p.t.Helper()
	d, err := p.tryAttach(volume)
	must(p.t, err)
	return d
}

func (p *pod) detach(volume string) {
	p.t.Helper()
	must(p.t, p.call(func(ctx context.Context, c *Client) error {
		return Answer(c.DetachDevice(ctx, &pb.DetachDeviceRequest{Volume: volume}))
	}))
}

// look returns a volume's attachment, or nil if there is none or no service.
func (p *pod) look(volume string) (d *pb.Device) {
	_ = p.call(func(ctx context.Context, c *Client) error {
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		for _, x := range rep.GetDevices() {
			if x.Volume == volume {
				d = x
			}
		}
		return err
	})
	return d
}

// faults returns the faults that the service reports.
func (p *pod) faults() (lines string) {
	must(p.t, p.call(func(ctx context.Context, c *Client) error {
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		lines = rep.GetDetail()
		return Answer(rep, err)
	}))
	return lines
}

// advance checks that a volume's first block is filled with one byte, and fills it with the next.
func (p *pod) advance(volume string, from byte) {
	p.t.Helper()
	p.await("a connection", func() bool { return p.look(volume).GetState() == "connected" })
	x, err := client.Dial(p.t.Context(), p.look(volume).GetUri(), nil)
	must(p.t, err)
	got := make([]byte, 4096)
	_, rerr := x.ReadAt(got, 0)
	_, werr := x.WriteAt(bytes.Repeat([]byte{from + 1}, 4096), 0)
	must(p.t, rerr, werr, x.Close())
	if !bytes.Equal(got, bytes.Repeat([]byte{from}, 4096)) {
		p.t.Fatalf("the block begins with %d, want %d", got[0], from)
	}
}

func TestNodeService(t *testing.T) {
	shared := newRig(t, 1)
	for name, test := range map[string]func(*rig, string){
		"successor": successorTakesOver, "credential": credentialChanges, "machine": machineServiceComesFirst,
		"published": publishedVolumes, "restart": detachAfterRestart, "failover": failoverIsReported,
	} {
		t.Run(name, func(t *testing.T) {
			r := &rig{shared.Cluster, t, t.TempDir()}
			r.setSecret(r.login(name))
			must(t, r.CreateVolume(t.Context(), name, 16<<20, 1))
			test(r, name)
		})
	}
}

// A pod that is told to stop serves until its successor is there, however long its delay.
func successorTakesOver(r *rig, v string) {
	old := r.start(NodeConfig{Node: "a", Dir: shortDir(r.t), StopDelay: time.Hour})
	old.attach(v)
	go old.stop()
	old.awaitLog("stopping when")
	old.advance(v, 0)
	next := r.node("a", old.dir)
	next.awaitLog("msg=serving")
	next.advance(v, 1)
	if err := Run(r.t.Context(), Config{Dir: next.dir}, func() {}); status.Of(err) != status.Exists {
		r.t.Errorf("a service of the machine starts beside the pod: %v", err)
	}
}

func credentialChanges(r *rig, v string) {
	p := r.node("a", shortDir(r.t))
	p.attach(v)
	p.advance(v, 0)

	var keys []struct{ Name, ID string }
	must(r.t, r.Query(r.t.Context(), &keys, "user", "ls"))
	renewed := r.login(v)
	for _, k := range keys {
		if k.Name == v {
			r.cairn("user", "revoke", k.ID) // before the new Secret has reached the node
		}
	}
	r.await("a refusal", func() bool { d := p.look(v); return d.GetState() == "lost" || strings.Contains(d.GetWhy(), "revoked") })
	if d := p.look(v); d.GetState() != "waiting" {
		r.t.Fatalf("with a revoked credential: %v", d)
	}
	r.setSecret(renewed)
	p.awaitLog("switching")
	p.advance(v, 1)

	foreign := r.login(v)
	described := filepath.Join(foreign, "login.json")
	b, err := os.ReadFile(described)
	must(r.t, err, os.WriteFile(described, regexp.MustCompile(`"cluster": *"`).ReplaceAll(b, []byte(`"cluster": "other-`)), 0o600))
	r.setSecret(foreign)
	p.awaitLog("is for cluster other-")
	if got := p.faults(); !strings.Contains(got, "cannot update the credential") || !strings.Contains(got, "is for cluster other-") {
		r.t.Errorf("the service reports %q", got)
	}

	r.setSecret(r.login("other"))
	p.awaitLog("keep the old credential valid")
	p.stop()
	p = r.node("a", p.dir)
	p.advance(v, 2)
	p.detach(v)
	p.awaitLog("user=other")
	p.attach(v)
	p.advance(v, 3)
}

// A pod does not take over volumes that its credential could not serve.
func machineServiceComesFirst(r *rig, v string) {
	cfg := NodeConfig{Dir: shortDir(r.t), Login: r.login("worker")}
	own := r.start(cfg)
	own.attach(v)
	p := r.node("a", cfg.Dir)
	own.advance(v, 0)
	own.stop()
	p.awaitLog("whose service has stopped")
	own = r.start(cfg)
	own.advance(v, 1)
	own.detach(v)
	own.stop()
	p.awaitLog("msg=serving")
	p.attach(v)
	p.advance(v, 2)
}

func publishedVolumes(r *rig, v string) {
	a, b := r.node("a", shortDir(r.t)), r.node("b", shortDir(r.t))
	r.cairn("volume", "set", v, "--tag", NodeTag+"=a@cluster")
	if _, err := b.tryAttach(v); err == nil || !strings.Contains(err.Error(), "published to node a") {
		r.t.Fatalf("node b attaches a volume of node a: %v", err)
	}
	a.attach(v)
	a.advance(v, 0)
	a.stop()
	r.cairn("volume", "set", v, "--untag", NodeTag)
	if _, err := b.tryAttach(v); status.Of(err) != status.Held {
		r.t.Fatalf("node b is taken for node a: %v", err)
	}
	a = r.node("a", shortDir(r.t)) // after a reboot, or on a new machine
	a.attach(v)
	a.advance(v, 1)
}

// A volume can be detached by its id right after a restart, and after it was removed meanwhile.
func detachAfterRestart(r *rig, v string) {
	p := r.node("a", shortDir(r.t))
	for _, removed := range []bool{false, true} {
		id := IDName(v, p.attach(v).VolumeId)
		if p.stop(); removed {
			r.cairn("volume", "detach", v, "--force")
			r.cairn("volume", "rm", v, "--now")
		}
		p = r.node("a", p.dir)
		p.detach(id)
		saved, err := loadState(p.dir)
		if must(r.t, err); len(saved.Devices) > 0 {
			r.t.Errorf("removed %t: the service still has %v", removed, saved.Devices)
		}
	}
}

func failoverIsReported(r *rig, v string) {
	p := r.node("a", shortDir(r.t))
	if p.attach(v); p.faults() != "" {
		r.t.Errorf("a healthy service reports %q", p.faults())
	}
	must(r.t, r.Restart("host-1"))
	p.advance(v, 0)
	if got := p.faults(); !strings.Contains(got, "volume failover lost its gateway") || !strings.Contains(got, "host host-1") {
		r.t.Errorf("after the loss of its gateway, the service reports %q", got)
	}
	if p.detach(v); p.faults() != "" {
		r.t.Errorf("after the detach, the service reports %q", p.faults())
	}
}

func TestCredentialIsReadAsText(t *testing.T) {
	dir := t.TempDir()
	for _, name := range loginFiles {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("\ufeff"+`{"name": "ann", "meta": ["a"]}`), 0o600))
	}
	if _, err := readCredential(dir); err != nil {
		t.Errorf("with a byte-order mark: %v", err)
	}
	must(t, os.Truncate(filepath.Join(dir, "key.pem"), 33<<20))
	if _, err := readCredential(dir); err == nil || !strings.Contains(err.Error(), "32 MiB") {
		t.Errorf("beyond the limit: %v", err)
	}
}

func TestNodeRefusesIncompleteCredential(t *testing.T) {
	err := RunNode(t.Context(), NodeConfig{Node: "a", Dir: t.TempDir(), Login: t.TempDir()}, func() { t.Error("it is ready") })
	if status.Of(err) != status.Invalid {
		t.Error(err)
	}
}
