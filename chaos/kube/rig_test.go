package kube

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/kube/workload"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file sets up the rig, and has what all its parts use: files, commands and waiting.

// The directories that `make test-long` provides.
const (
	programsEnv   = "CAIRN_KUBE_PROGRAMS"   // Kubernetes, etcd and Helm, in bin
	containerdEnv = "CAIRN_KUBE_CONTAINERD" // Debian's containerd, crun and CNI plugins
	imagesEnv     = "CAIRN_KUBE_IMAGES"     // the sidecars' and workloads' images
	chartEnv      = "CAIRN_KUBE_CHART"      // the output of `make kubernetes`
)

// The test's settings.
const (
	keepEnv = "CAIRN_KUBE_KEEP" // how long the cluster stays up after the test
	keptEnv = "CAIRN_KUBE_DIR"  // the directory of such a cluster, to use instead of a new one
)

// patience limits each command and each wait. It only catches hangs.
const patience = 10 * time.Minute

// The cell's network: a bridge with the control plane, cairn's machines and the nodes.
const (
	bridge     = "br0"
	gateway    = "10.77.0.1"
	apiService = "10.96.0.1"
)

// rig is a running cluster, as one test sees it. All its state is in its directory.
type rig struct {
	t   *testing.T
	dir string

	ledger    *workload.Ledger // what the test's pods have written and verified
	ledgerURL string
}

// startRig starts cairn, the control plane and the nodes.
func startRig(t *testing.T) rig {
	testenv.Root(t)
	testenv.Programs(t, "linux.uml", "ip", "busybox", "mkfs.ext4", "modprobe", "taskset", "/dev/net/tun")
	for _, variable := range []string{programsEnv, containerdEnv, imagesEnv, chartEnv} {
		if os.Getenv(variable) == "" {
			testenv.Missing(t, "the directory %s", variable)
		}
	}
	if dir := os.Getenv(keptEnv); dir != "" {
		return rig{t: t, dir: dir}
	}
	dir, remove, err := cell.Scratch()
	r := rig{t: t, dir: dir}
	r.check(err)
	t.Cleanup(func() {
		r.keep()
		r.killAll()
		if t.Failed() {
			r.run("cp", "-r", r.path("log"), t.ArtifactDir())
		}
		r.check(remove())
	})
	r.run("ip", "link", "add", bridge, "address", "02:77:00:00:00:01", "type", "bridge")
	r.run("ip", "addr", "add", gateway+"/24", "dev", bridge)
	r.run("ip", "link", "set", bridge, "up")
	r.check(os.WriteFile("/proc/sys/net/ipv4/ip_forward", []byte("1"), 0)) // between a node and the other's pods
	r.startCairn()
	r.startControlPlane()
	for _, n := range nodes {
		r.createNode(n)
		r.boot(n)
	}
	for _, n := range nodes {
		r.awaitNode(n, "True")
	}
	r.awaitCairn()
	return r
}

// keep leaves the cluster running for as long as keepEnv says.
func (r rig) keep() {
	if os.Getenv(keepEnv) == "" {
		return
	}
	d, err := time.ParseDuration(os.Getenv(keepEnv))
	if err != nil {
		r.t.Errorf("%s: %v", keepEnv, err)
	}
	r.t.Logf("the cluster stays up for %v: enter its namespaces with `nsenter -a -t PID`, where PID is that of etcd, "+
		"and set %s=%s KUBECONFIG=%s", d, keptEnv, r.dir, r.path("admin.conf"))
	time.Sleep(d)
}

func (r rig) check(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r rig) path(elem ...string) string { return filepath.Join(r.dir, filepath.Join(elem...)) }

// write creates a file in the rig's directory, and returns its path.
func (r rig) write(name, text string) string {
	r.t.Helper()
	r.check(os.MkdirAll(filepath.Dir(r.path(name)), 0o755))
	r.check(os.WriteFile(r.path(name), []byte(text), 0o600))
	return r.path(name)
}

// try runs a command with the given input, and returns its output without surrounding space.
func (r rig) try(input string, line ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	cmd := exec.CommandContext(ctx, line[0], line[1:]...)
	cmd.Env = r.environment()
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &stdout, &stderr
	if err := cmd.Run(); err != nil {
		return "", fmt.Errorf("%s: %w: %s%s", strings.Join(line, " "), err, &stdout, &stderr)
	}
	return strings.TrimSpace(stdout.String()), nil
}

// environment keeps this machine's logins and proxies from the rig's programs.
func (r rig) environment() []string {
	return []string{"PATH=" + os.Getenv("PATH"), "HOME=" + r.path("home"), "KUBECONFIG=" + r.path("admin.conf"), "CAIRN_SMARTCTL="}
}

// run runs a command that must succeed.
func (r rig) run(line ...string) string {
	r.t.Helper()
	out, err := r.try("", line...)
	r.check(err)
	return out
}

// await polls a condition until it returns nil. Its error says what is missing.
func (r rig) await(what string, condition func() error) {
	r.t.Helper()
	wait := machines.Wait{Every: 500 * time.Millisecond, Timeout: patience, Logs: func() string { return machines.TailsIn(r.path("log")) }}
	r.check(wait.Until(context.Background(), what, condition)) // also in cleanups, when the test's context has ended
}
