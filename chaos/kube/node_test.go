package kube

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file runs the nodes. A node's root is a copy of testdata/node, with this machine's /usr. Its
// /var is a disk, which loses the node's page cache in a crash.

type node struct {
	name, address string
	pods          string // its pods' network
	host          string // the cairn host that it runs; "": none
}

var (
	hostNode   = node{"node-1", "10.77.0.11", "10.78.1.0/24", "host-4"}
	clientNode = node{"node-2", "10.77.0.12", "10.78.2.0/24", ""}
	nodes      = []node{hostNode, clientNode}
)

func (n node) other() node {
	if n == hostNode {
		return clientNode
	}
	return hostNode
}

const cniConfig = `{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "ptp",
  "ipam": {"type": "host-local", "subnet": %q, "dataDir": "/run/cni", "routes": [{"dst": "0.0.0.0/0"}]}}]}`

// createNode creates a node's root, disk and network interface.
func (r rig) createNode(n node) {
	root := r.path(n.name)
	r.check(os.CopyFS(root, os.DirFS("testdata/node")))
	for _, d := range []string{root + "/opt", root + "/dev", root + "/lib", r.path("log", n.name), r.path("images")} {
		r.check(os.MkdirAll(d, 0o755))
	}
	for link, target := range map[string]string{"bin": "usr/bin", "sbin": "usr/sbin", "lib64": "usr/lib64", "etc/mtab": "/proc/mounts",
		"lib/x86_64-linux-gnu": "../usr/lib/x86_64-linux-gnu", "lib/modules": "../usr/lib/uml/modules"} {
		r.check(os.Symlink(target, root+"/"+link))
	}
	busybox, err := exec.LookPath("busybox")
	r.check(err)
	r.run("cp", busybox, root+"/opt/busybox")
	if n.host != "" {
		r.run("cp", testenv.Binary(r.t), root+"/opt/cairn")
	}
	for name, text := range map[string]string{
		"node.env": fmt.Sprintf("NAME=%s ADDRESS=%s GATEWAY=%s KUBERNETES=%s CONTAINERD=%s IMAGES=%s LOGS=%s\n", n.name, n.address, gateway,
			os.Getenv(programsEnv), os.Getenv(containerdEnv), r.path("images"), r.path("log", n.name)),
		"cni/pods.conflist": fmt.Sprintf(cniConfig, n.pods),
		"machine-id":        fmt.Sprintf("%032x\n", n.name),
		"hosts":             "127.0.0.1 localhost\n",
		"passwd":            "root:x:0:0::/root:/bin/sh\n",
		"group":             "root:x:0:\n",
		"os-release":        "PRETTY_NAME=User-mode Linux\n",
		"resolv.conf":       "",
	} {
		r.write(n.name+"/etc/"+name, text)
	}
	r.run("mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", root+".disk", "16G")
	r.run("ip", "tuntap", "add", n.name, "mode", "tap")
	r.run("ip", "link", "set", n.name, "master", bridge, "up")
	r.run("ip", "route", "add", n.pods, "via", n.address)
}

// boot starts a node, and does not wait for it.
func (r rig) boot(n node) {
	r.t.Helper()
	mac := "02:77:00:00:00:" + n.address[len(n.address)-2:]
	// Each system call of a guest switches between two processes, which is much faster on one CPU.
	r.start(n.name, "taskset", "-c", r.cpuOf(n), "linux.uml", "mem=2G", "root=/dev/root", "rootfstype=hostfs",
		"rootflags="+r.path(n.name), "rw", "init=/init", "ubda="+r.path(n.name+".disk"), "eth0=tuntap,"+n.name+","+mac,
		"con0=null,fd:1", "con=null", "uml_dir="+r.path("uml"))
}

// cpuOf assigns this process's CPUs to the nodes in turn.
func (r rig) cpuOf(n node) string {
	var allowed unix.CPUSet
	r.check(unix.SchedGetaffinity(0, &allowed))
	var cpus []int
	for cpu := 0; len(cpus) < allowed.Count(); cpu++ {
		if allowed.IsSet(cpu) {
			cpus = append(cpus, cpu)
		}
	}
	return strconv.Itoa(cpus[slices.Index(nodes, n)%len(cpus)])
}

// crash cuts a node's power.
func (r rig) crash(n node) {
	r.t.Helper()
	r.kill(n.name)
}

// awaitNode waits until a node's condition Ready has the given status.
func (r rig) awaitNode(n node, status string) {
	r.t.Helper()
	r.awaitField("node/"+n.name, `{.status.conditions[?(@.type=="Ready")].status}`, status)
}

// tryOn runs a shell script on a node, and returns its output.
func (r rig) tryOn(n node, script string) (out string, err error) {
	conn, err := net.DialTimeout("tcp", n.address+":23", patience)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, conn.Close()) }()
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		return "", err
	}
	if _, err := fmt.Fprintf(conn, "(set -e\n%s\n) 2>&1 </dev/null; echo \"[status $?]\"; exit\n", script); err != nil {
		return "", err
	}
	text, err := io.ReadAll(conn)
	out, ok := strings.CutSuffix(string(text), "[status 0]\n")
	if !ok {
		return "", errors.Join(err, fmt.Errorf("on %s: %s: %s", n.name, script, text))
	}
	return strings.TrimSpace(out), nil
}

// on runs a script that must succeed.
func (r rig) on(n node, script string) string {
	r.t.Helper()
	out, err := r.tryOn(n, script)
	r.check(err)
	return out
}
