// This file has the fixture for a cluster that `cairn up` runs.

package cli

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// localCluster is a running `cairn up`.
type localCluster struct {
	t   *testing.T
	dir string
	cmd *exec.Cmd
}

// startUp starts a cluster and waits for its ready line.
func startUp(t *testing.T, dir string, args ...string) *localCluster {
	t.Helper()
	n := &localCluster{t: t, dir: dir, cmd: exec.Command(bin(t), append([]string{"up", "--dir", dir}, args...)...)}
	out, err := n.cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var errs bytes.Buffer
	n.cmd.Stderr = &errs
	if err := n.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.kill() })
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil || !strings.HasPrefix(line, "cairn is ready") {
		n.kill()
		t.Fatalf("cairn up: %q, %v\n%s", line, err, errs.String())
	}
	go func() { _, _ = io.Copy(io.Discard, out) }() // drains the output until the process exits
	holdPorts(t, dir)
	return n
}

// holdPorts keeps the ports of a cluster reserved until the test ends, so that no other cluster
// takes one while this one is stopped. It binds them on an unused loopback address, which is enough
// for local.FreePorts to skip them.
func holdPorts(t *testing.T, dir string) {
	t.Helper()
	l, err := local.Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	var addrs []string
	for _, m := range l.Meta {
		addrs = append(addrs, m.API, m.Raft, m.HTTP)
	}
	for _, h := range l.Hosts {
		addrs = append(addrs, h.Data, h.Control, h.Guard)
	}
	for _, addr := range addrs {
		if addr == "" { // an optional listener
			continue
		}
		a, err := netip.ParseAddrPort(addr)
		if err != nil {
			t.Fatal(err)
		}
		fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = syscall.Close(fd) }) // it carries no data
		err = errors.Join(syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1),
			syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 254}, Port: int(a.Port())}))
		if err != nil {
			t.Fatalf("reserving the port of %s: %v", addr, err)
		}
	}
}

func (n *localCluster) kill() {
	if n.cmd.ProcessState != nil {
		return
	}
	if err := n.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		n.t.Error(err)
	}
	if err := n.cmd.Wait(); err != nil {
		n.t.Logf("cairn up ended: %v", err)
	}
}

// interrupt sends SIGINT, as Ctrl-C does, and requires a clean exit.
func (n *localCluster) interrupt() {
	n.t.Helper()
	if err := n.cmd.Process.Signal(os.Interrupt); err != nil {
		n.t.Fatal(err)
	}
	if err := n.cmd.Wait(); err != nil {
		n.t.Fatalf("after Ctrl-C cairn up ended with %v", err)
	}
}

func (n *localCluster) cairn(args ...string) result {
	n.t.Helper()
	return run(n.t, bin(n.t), append(args, "--dir", n.dir)...)
}

func (n *localCluster) ok(args ...string) string {
	n.t.Helper()
	r := n.cairn(args...)
	if r.status != 0 {
		n.t.Fatalf("cairn %v: status %d: %s", args, r.status, r.err)
	}
	return r.out
}

// refuses runs a command that must fail with a one-line error that contains says.
func (n *localCluster) refuses(says string, args ...string) {
	n.t.Helper()
	if r := n.cairn(args...); r.status != exitFailed && r.status != exitUsage || !strings.Contains(r.err, says) || strings.Contains(r.err, "\n") {
		n.t.Fatalf("cairn %v: status %d, %q: want one sentence saying %q", args, r.status, r.err, says)
	}
}

// fails runs a command that must exit with exitFailed and an error that contains says.
func (n *localCluster) fails(says string, args ...string) {
	n.t.Helper()
	if r := n.cairn(args...); r.status != exitFailed || !strings.Contains(r.err, says) {
		n.t.Fatalf("cairn %v: status %d, %q: want %d saying %q", args, r.status, r.err, exitFailed, says)
	}
}

// startCommand starts a cairn command in the background.
func (n *localCluster) startCommand(args ...string) *exec.Cmd {
	n.t.Helper()
	cmd := exec.Command(bin(n.t), append(args, "--dir", n.dir)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	return cmd
}

// killCommand sends SIGKILL to a command from startCommand, which must still be running.
func (n *localCluster) killCommand(cmd *exec.Cmd) {
	n.t.Helper()
	if err := cmd.Process.Kill(); err != nil {
		n.t.Fatal(err)
	}
	if err := cmd.Wait(); err == nil {
		n.t.Fatalf("%v was done before it was killed", cmd.Args)
	}
}

// signal sends sig to the named metadata node and host processes.
func (n *localCluster) signal(sig syscall.Signal, names ...string) {
	n.t.Helper()
	for _, name := range names {
		pid, err := local.ReadPid(filepath.Join(n.dir, "run", name+".pid"))
		if err == nil && pid == 0 { // which would signal the test's own process group
			n.t.Fatalf("%s has no process of its own", name)
		}
		if err == nil {
			err = syscall.Kill(pid, sig)
		}
		if err != nil {
			n.t.Fatalf("%s: %v", name, err)
		}
	}
}

// awaitStatus waits until `cairn status --exit-code` exits with code and prints every string in
// what.
func awaitStatus(t *testing.T, cairn func(...string) result, code int, what ...string) {
	t.Helper()
	var seen string
	defer func() {
		if t.Failed() {
			t.Log(seen)
		}
	}()
	until(t, strings.Join(what, ", "), func() bool {
		r := cairn("status", "--exit-code")
		seen = r.out + r.err
		return r.status == code && !slices.ContainsFunc(what, func(w string) bool { return !strings.Contains(seen, w) })
	})
}

func (n *localCluster) awaitStatus(code int, what ...string) {
	n.t.Helper()
	awaitStatus(n.t, n.cairn, code, what...)
}

// writeTo attaches a volume on host-1 and fills its first 64 KiB with val.
func (n *localCluster) writeTo(volume string, val byte) (uri string) {
	n.t.Helper()
	uri = n.ok("volume", "attach", volume, "--host", "host-1")
	tool(n.t, "qemu-io", "-f", "raw", uri, "-c", fmt.Sprintf("write -P %d 0 64k", val), "-c", "flush")
	return uri
}

// image exports a volume or snapshot and returns its contents.
func (n *localCluster) image(name string) []byte {
	n.t.Helper()
	f := filepath.Join(filepath.Dir(n.dir), "image")
	n.ok("volume", "export", name, f)
	b, err := os.ReadFile(f)
	if err != nil {
		n.t.Fatal(err)
	}
	if err := os.Remove(f); err != nil {
		n.t.Fatal(err)
	}
	return b
}

func (n *localCluster) pid(what string) int {
	n.t.Helper()
	b, err := os.ReadFile(filepath.Join(n.dir, "run", what+".pid"))
	if err != nil {
		n.t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		n.t.Fatal(err)
	}
	return pid
}

// inSync waits until all replicas of a volume are in sync.
func (n *localCluster) inSync(name string) {
	n.t.Helper()
	until(n.t, "all replicas of "+name+" are in sync", func() bool {
		r := n.cairn("volume", "show", name, "-o", "json")
		if r.status != 0 {
			return false
		}
		v := decodeJSON[health.Volume](n.t, r.out)
		ok := len(v.Members) == int(v.Replicas)
		for _, m := range v.Members {
			ok = ok && m.State == "in-sync"
		}
		return ok
	})
}

// leader waits for a metadata leader and returns its ID.
func (n *localCluster) leader() (id string) {
	n.t.Helper()
	until(n.t, "a metadata node leads", func() bool {
		r := n.cairn("meta", "ls", "-o", "json")
		if r.status != 0 {
			return false
		}
		for _, m := range decodeJSON[[]struct {
			ID     string
			Leader bool
		}](n.t, r.out) {
			if m.Leader {
				id = m.ID
			}
		}
		return id != ""
	})
	return id
}

// volumes returns the sorted names of all volumes.
func (n *localCluster) volumes() string {
	n.t.Helper()
	names := []string{}
	for _, v := range decodeJSON[[]health.Volume](n.t, n.ok("volume", "ls", "-o", "json")) {
		names = append(names, v.Name)
	}
	slices.Sort(names)
	return fmt.Sprint(names)
}
