package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// testWait catches hangs. Faults that must outlast it use the duration lasting.
const (
	testWait = time.Minute
	lasting  = 10 * time.Minute
)

// The test binary also acts as the host process and as the agent.
func TestMain(m *testing.M) {
	switch {
	case len(os.Args) > 1 && os.Args[1] == "host":
		_, _ = io.Copy(io.Discard, os.Stdin) // until the test is over
	case len(os.Args) > 1 && os.Args[1] == "cairn":
		err := Serve(context.Background(), os.Stdin, os.Stdout, func(n *Node) error {
			port, err := strconv.Atoi(filepath.Base(n.Config))
			n.Name, n.Ports = "host-1", []int{port}
			return err
		})
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
	default:
		os.Exit(m.Run())
	}
}

// world has two machines: "far" runs a host with an echo port, and "near" is its client.
type world struct {
	*testing.T
	hub         *hub.Hub
	cfg         Config
	host        *exec.Cmd
	addr, other string // the host's port, and an unrelated one
}

func (w *world) must(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func newWorld(t *testing.T) *world {
	testenv.Root(t)
	testenv.Programs(t, "nft", "nsenter")
	w := &world{T: t}
	var err error
	w.hub, err = hub.New([]string{"near", "far"}, 1)
	if errors.Is(err, os.ErrPermission) || errors.Is(err, status.Permission) {
		testenv.Missing(t, "network namespaces and TUN devices (%v)", err)
	}
	w.must(err)
	t.Cleanup(func() { w.must(errors.Join(w.hub.In("far", Forbid), w.hub.Close())) })
	var port string
	w.addr, port = w.listen()
	w.other, _ = w.listen()
	w.must(w.hub.Route(map[string][]netip.AddrPort{"far": {netip.MustParseAddrPort(w.addr), netip.MustParseAddrPort(w.other)}}))
	w.host = exec.Command(os.Args[0], "host", "run", "--config", "/"+port)
	in, err := w.host.StdinPipe()
	w.must(err)
	w.must(w.hub.In("far", w.host.Start))
	t.Cleanup(func() { _, _, _ = in.Close(), w.host.Process.Kill(), w.host.Wait() }) // it may have been killed
	w.cfg = Config{Machines: []string{"far"}, Via: []string{"sh", "-c", "exec nsenter --net=" + w.hub.Namespace("far") + " " + os.Args[0] + ` "$@"`}}
	return w
}

func (w *world) listen() (addr, port string) {
	var l net.Listener
	w.must(w.hub.In("far", func() (err error) { l, err = net.Listen("tcp", "127.0.0.1:0"); return err }))
	w.Cleanup(func() { w.must(l.Close()) })
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go func() { _, _ = io.Copy(c, c); _ = c.Close() }()
		}
	}()
	return l.Addr().String(), strconv.Itoa(l.Addr().(*net.TCPAddr).Port)
}

// allow gives consent for d.
func (w *world) allow(d time.Duration) {
	w.must(w.hub.In("far", func() error { return Allow(time.Now().Add(d)) }))
}

func (w *world) reach() *Cluster {
	w.allow(time.Hour)
	var c *Cluster
	w.await("the host is found", func() bool { // its command line appears shortly after it starts
		c, _ = Reach(w.Context(), w.cfg, w.TempDir())
		return c != nil
	})
	w.Cleanup(func() { w.must(c.Close()) })
	return c
}

// echo sends a message that needs large packets and waits for it to come back.
func (w *world) echo(addr string, most time.Duration) error {
	var c net.Conn
	if err := w.hub.In("near", func() (err error) { c, err = net.DialTimeout("tcp", addr, most); return err }); err != nil {
		return err
	}
	defer func() { _ = c.Close() }() // the result is already known
	b := make([]byte, 8000)
	err := c.SetDeadline(time.Now().Add(most))
	if err == nil {
		_, err = c.Write(b)
	}
	if err == nil {
		_, err = io.ReadFull(c, b)
	}
	return err
}

func (w *world) stopped() bool {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", w.host.Process.Pid))
	w.must(err)
	return bytes.Contains(b, []byte(") T "))
}

func (w *world) await(what string, ok func() bool) {
	w.Helper()
	wait := machines.Wait{Every: lookEvery, Timeout: testWait}
	if err := wait.UntilTrue(context.Background(), what, ok); err != nil {
		w.Fatal(err)
	}
}

func TestFaultsRequireConsent(t *testing.T) {
	w := newWorld(t)
	c := w.reach()
	for name, end := range map[string]func(){
		"withdrawn": func() { w.must(w.hub.In("far", Forbid)) },
		"over":      func() { w.allow(-time.Minute) },
	} {
		end()
		_, err := Reach(t.Context(), w.cfg, t.TempDir())
		if killed := c.Kill("host-1"); !errors.Is(err, status.Permission) || !errors.Is(killed, status.Permission) {
			t.Errorf("%s: %v, and kill gives %v", name, err, killed)
		}
	}
	w.allow(time.Hour)
	w.must(c.Kill("host-1")) // it was still running
	if err := c.Kill("host-1"); !errors.Is(err, status.NotFound) {
		t.Errorf("killed again: %v", err)
	}
}

// Each network fault affects only cairn's ports, and only until it is undone.
func TestNetworkFaults(t *testing.T) {
	w := newWorld(t)
	c := w.reach()
	for _, a := range []fault.Action{{Do: fault.Cut}, {Do: fault.Cut, How: "out"}, {Do: fault.Drop, How: "100%"}, {Do: fault.Narrow}, {Do: fault.Throttle, How: "100"}} {
		a.For = lasting
		undo, err := c.Break(t.Context(), a, "host-1")
		w.must(err)
		if w.echo(w.addr, 200*time.Millisecond) == nil {
			t.Errorf("%v: all has passed", a)
		}
		w.must(errors.Join(w.echo(w.other, testWait), undo(), w.echo(w.addr, testWait)))
	}
	w.await("a connection is reset", func() bool {
		a, err := c.ask(t.Context(), "host-1", request{Do: fault.Reset, Ports: c.ports})
		w.must(err)
		err = w.echo(w.addr, testWait)
		w.must(a.wait())
		return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET)
	})
}

// A fault ends when the run ends, when consent is withdrawn, and even when its agent is killed.
func TestFaultsUndoThemselves(t *testing.T) {
	w := newWorld(t)
	c := w.reach()
	for name, end := range map[string]func(*agent) error{
		"the run is gone":          func(a *agent) error { return a.in.Close() },
		"the consent is withdrawn": func(*agent) error { return w.hub.In("far", Forbid) },
	} {
		for _, do := range []fault.Verb{fault.Pause, fault.Hold} {
			w.allow(time.Hour)
			a, err := c.ask(t.Context(), "host-1", request{Do: do, For: lasting})
			w.must(err)
			w.await("the host is stopped", w.stopped)
			w.must(end(a))
			w.await(name+", and the host goes on", func() bool { return !w.stopped() })
			w.must(a.wait())
		}
	}
	w.allow(time.Hour)
	a, err := c.ask(t.Context(), "host-1", request{Do: fault.Cut, For: 900 * time.Millisecond, Ports: c.ports})
	w.must(err)
	_, _ = a.cmd.Process.Kill(), a.wait() // it was killed, or had exited
	w.must(w.echo(w.addr, testWait))
}

func TestSupportedFaults(t *testing.T) {
	for line, can := range map[string]bool{
		"kill all": true, "hold meta leader 1s": true, "cut host 1s out": true, "narrow spine 1s": true, "steal host": true,
		"wipe host": false, "unplug all": false, "flip host 1s": false, "cut host 1s one": false, "kill spine-1": false,
	} {
		s, err := fault.Parse("at 1s " + line)
		if err != nil {
			t.Fatal(err)
		}
		if err := Can(s.Rules[0]); (err == nil) != can {
			t.Errorf("%s: %v", line, err)
		}
	}
}
