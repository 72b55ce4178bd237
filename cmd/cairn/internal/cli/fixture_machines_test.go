// This file has the fixture for a cluster of separately configured daemons.

package cli

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/docs/samples"
)

// machines is a cluster of daemons configured from the sample files, as on three machines. The
// address 10.0.0.N becomes 127.0.0.N, and each daemon has its own directory.
type machines struct {
	t      *testing.T
	dir    string
	port   map[string]string // port in the samples → port of this test
	run    map[string]*exec.Cmd
	stderr map[string]*bytes.Buffer // standard error of the latest process of each name
}

func newMachines(t *testing.T) *machines {
	m := &machines{t: t, dir: dir(t), port: map[string]string{}, run: map[string]*exec.Cmd{}, stderr: map[string]*bytes.Buffer{}}
	ports, err := local.FreePorts(8)
	if err != nil {
		t.Fatal(err)
	}
	for i, p := range []string{":7100", ":7101", ":7102", ":7103", ":7110", ":7111", ":7112", ":7113"} {
		m.port[p] = ports[i][strings.LastIndex(ports[i], ":"):]
	}
	t.Cleanup(func() {
		for name := range m.run {
			m.stop(name, syscall.SIGKILL)
		}
		for name, b := range m.stderr {
			if text := b.String(); t.Failed() { // safe to read: the process has exited
				t.Logf("%s said:\n%s", name, text[max(0, len(text)-4000):])
			}
		}
	})
	return m
}

// config writes the configuration of daemon n from a sample, with extra lines, and returns its
// path.
func (m *machines) config(sample string, n int, more ...string) string {
	m.t.Helper()
	b, err := samples.Files.ReadFile(sample)
	if err != nil {
		m.t.Fatal(err)
	}
	text := string(b)
	kind, id := "meta", fmt.Sprintf("meta-%d", n)
	if sample == "host.toml" {
		kind, id = "host", fmt.Sprintf("host-%d", n)
	}
	// The daemon's own settings come before the first table.
	head, tables, _ := strings.Cut(text, "\n[")
	own := regexp.MustCompile(`10\.0\.0\.[14]:`)
	head = regexp.MustCompile(`(?m)^(api|raft|metrics|http|data|control|guard)( .*)$`).ReplaceAllStringFunc(head, func(l string) string {
		return own.ReplaceAllString(l, fmt.Sprintf("127.0.0.%d:", n))
	})
	head = regexp.MustCompile(`"(meta|host)-[14]"`).ReplaceAllString(head, `"`+id+`"`)
	text = head + "\n"
	for _, line := range more {
		text += line + "\n"
	}
	if tables != "" {
		text += "\n[" + tables
	}
	text = strings.NewReplacer("10.0.0.", "127.0.0.", "/var/lib/cairn/"+kind, filepath.Join(m.dir, id), `"500G"`, `"2G"`, `rack = "r1"`, fmt.Sprintf("rack = %q", rackOf(n))).Replace(text)
	for from, to := range m.port {
		text = strings.ReplaceAll(text, from, to)
	}
	file := filepath.Join(m.dir, id+".toml")
	if err := os.MkdirAll(filepath.Join(m.dir, id), 0o700); err != nil {
		m.t.Fatal(err)
	}
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		m.t.Fatal(err)
	}
	if r := run(m.t, bin(m.t), "config", "check", file); r.status != 0 {
		m.t.Fatalf("%s made for %s: %s\n%s", sample, id, r.err, text)
	}
	return file
}

// rackOf returns the rack of host n. Hosts 3 and 4 share a rack.
func rackOf(n int) string { return fmt.Sprintf("r%d", min(n, 3)) }

// start runs a daemon and waits for its ready line.
func (m *machines) start(name string, env ...string) {
	m.t.Helper()
	kind, n, _ := strings.Cut(name, "-")
	file := name
	if kind == "guard" {
		file = "host-" + n
	}
	cmd := exec.Command(bin(m.t), kind, "run", "--config", filepath.Join(m.dir, file+".toml"))
	cmd.Env, cmd.SysProcAttr = append(os.Environ(), env...), &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		m.t.Fatal(err)
	}
	errs := &bytes.Buffer{}
	cmd.Stderr, m.stderr[name] = errs, errs
	if err := cmd.Start(); err != nil {
		m.t.Fatal(err)
	}
	m.run[name] = cmd
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "ready\n" {
		m.t.Fatalf("%s: %q %v\n%s", name, line, err, errs.String())
	}
}

func (m *machines) stop(name string, sig syscall.Signal) {
	m.t.Helper()
	cmd := m.run[name]
	if cmd == nil {
		return
	}
	delete(m.run, name)
	if err := cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		m.t.Errorf("%s: %v", name, err)
	}
	if err := cmd.Wait(); err != nil && sig == syscall.SIGTERM {
		m.t.Errorf("%s did not end well: %v", name, err)
	}
}

func (m *machines) addrs() string {
	var out []string
	for n := 1; n <= 3; n++ {
		out = append(out, fmt.Sprintf("127.0.0.%d%s", n, m.port[":7100"]))
	}
	return strings.Join(out, ",")
}

func (m *machines) cairn(args ...string) result {
	m.t.Helper()
	return run(m.t, bin(m.t), append(args, "--meta", m.addrs())...)
}

func (m *machines) ok(args ...string) string {
	m.t.Helper()
	r := m.cairn(args...)
	if r.status != 0 {
		m.t.Fatalf("cairn %v: status %d: %s", args, r.status, r.err)
	}
	return r.out
}

func (m *machines) fails(says string, args ...string) {
	m.t.Helper()
	if r := m.cairn(args...); r.status != exitFailed || !strings.Contains(r.err, says) {
		m.t.Fatalf("cairn %v: status %d, %q: want %d saying %q", args, r.status, r.err, exitFailed, says)
	}
}

// scrape adds the names of a daemon's metrics to into.
func (m *machines) scrape(addr string, into map[string]bool) {
	m.t.Helper()
	rep, err := http.Get("http://" + addr + "/metrics")
	if err != nil {
		m.t.Fatal(err)
	}
	b, err := io.ReadAll(rep.Body)
	if err := errors.Join(err, rep.Body.Close()); err != nil || rep.StatusCode != http.StatusOK {
		m.t.Fatalf("metrics of %s: %s %v", addr, rep.Status, err)
	}
	for _, l := range strings.Split(string(b), "\n") {
		if name := regexp.MustCompile(`^cairn_[a-z_]+`).FindString(l); name != "" {
			into[name] = true
		}
	}
}

// signal sends the named daemons a signal that does not terminate them.
func (m *machines) signal(sig syscall.Signal, names ...string) {
	m.t.Helper()
	for _, name := range names {
		if err := m.run[name].Process.Signal(sig); err != nil {
			m.t.Fatal(err)
		}
	}
}
