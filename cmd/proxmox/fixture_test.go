// Package proxmox_test tests the Proxmox VE storage plugin against a real cluster. Each node is a
// Perl process that calls the plugin's methods as Proxmox does, with stubs for Proxmox's own
// modules in testdata/perl5.
package proxmox_test

import (
	"bufio"
	"encoding/json"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const storeID = "cairn"

// node is a Proxmox node that shares a machine with a cairn host.
type node struct {
	t    *testing.T
	in   io.Writer
	out  *bufio.Reader
	host string
	conf map[string]any // the storage's section of storage.cfg
	qmp  string         // directory of its guests' QMP sockets

	ask object // fields added to every call
}

// object is an argument that Perl sees as a hash.
type object = map[string]any

func startCluster(t *testing.T) *cluster.Cluster {
	t.Helper()
	testenv.Programs(t, "perl", "qemu-io")
	if err := exec.CommandContext(t.Context(), "perl", "-MJSON", "-e", "1").Run(); err != nil {
		testenv.Missing(t, "the Perl module JSON (%v)", err)
	}
	c, err := cluster.Start(t.Context(), cluster.Config{Bin: testenv.Binary(t)})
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

// startNode starts a Perl process that stands in for the Proxmox daemons on host.
func startNode(t *testing.T, c *cluster.Cluster, host string) *node {
	t.Helper()
	qmp, err := os.MkdirTemp("", "pve-") // not t.TempDir: socket paths must be short
	if err != nil {
		t.Fatal(err)
	}
	bin, err := filepath.Abs(testenv.Binary(t))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("perl", "-T", "-I", "perl5", "-I", "testdata/perl5", "testdata/node.pl", bin, qmp)
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = in.Close() // the process exits at EOF
		if err := cmd.Wait(); err != nil {
			t.Errorf("the node of %s: %v", host, err)
		}
		_ = os.RemoveAll(qmp) // best effort
	})
	return &node{t: t, in: in, out: bufio.NewReader(out), host: host, qmp: qmp,
		conf: object{"type": "cairn", "shared": 1, "cairn-config": filepath.Join(c.Dir(), host, "config.toml")}}
}

// try calls a plugin method and returns its results and its error message.
func (n *node) try(method string, args ...any) ([]any, string) {
	n.t.Helper()
	call := object{"method": method, "args": args}
	maps.Copy(call, n.ask)
	b, err := json.Marshal(call)
	if err != nil {
		n.t.Fatal(err)
	}
	if _, err := n.in.Write(append(b, '\n')); err != nil {
		n.t.Fatal(err)
	}
	line, err := n.out.ReadBytes('\n')
	if err != nil {
		n.t.Fatalf("%s: the node is gone: %v", method, err)
	}
	var rep struct {
		Result []any
		Error  string
	}
	if err := json.Unmarshal(line, &rep); err != nil {
		n.t.Fatalf("%s: %v: %s", method, err, line)
	}
	return rep.Result, strings.TrimSpace(rep.Error)
}

// call calls a method that must succeed and returns its first result.
func (n *node) call(method string, args ...any) any {
	n.t.Helper()
	out, why := n.try(method, args...)
	if why != "" {
		n.t.Fatalf("%s on %s: %s", method, n.host, why)
	}
	if len(out) == 0 {
		return nil
	}
	return out[0]
}

// refuses calls a method that must fail with an error that contains words.
func (n *node) refuses(words, method string, args ...any) {
	n.t.Helper()
	if out, why := n.try(method, args...); !strings.Contains(why, words) {
		n.t.Errorf("%s: %v, %q, want an error with %q", method, out, why, words)
	}
}

// io runs qemu-io commands on the path that the plugin returns for a disk.
func (n *node) io(disk string, snap any, commands ...string) string {
	n.t.Helper()
	path := n.call("path", n.conf, disk, storeID, snap).(string)
	args := []string{"-f", "raw"}
	if snap != nil {
		args = append(args, "-r")
	}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := exec.CommandContext(n.t.Context(), "qemu-io", append(args, path)...).CombinedOutput()
	if err != nil || strings.Contains(string(out), "failed") {
		n.t.Fatalf("qemu-io %v %s: %v: %s", commands, path, err, out)
	}
	return string(out)
}
