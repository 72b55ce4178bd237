// This file has the fixture for three machines whose links can be cut.

package cluster_test

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// triangle is the machines 10.0.0.1 to 10.0.0.3, with a cable between each two. Each has its own
// network, /run and /var/lib.
type triangle struct {
	t       *testing.T
	dir     string
	program string         // of the daemons that start next
	pid     map[int]string // of the process that holds a machine's namespaces
	daemons map[int]cluster.Daemons
}

// newTriangle starts the cluster that `cairn config new` writes for the arguments.
func newTriangle(t *testing.T, program string, args ...string) *triangle {
	testenv.Root(t)
	testenv.Programs(t, "unshare", "nsenter", "ip", "nft")
	tr := &triangle{t: t, dir: testkit.Dir(t), program: program, pid: map[int]string{}, daemons: map[int]cluster.Daemons{}}
	testkit.Tool(t, testkit.Binary(t), append([]string{"config", "new", "--to", tr.dir}, args...)...)
	for n := 1; n <= 3; n++ {
		tr.create(n)
		for o := 1; o < n; o++ {
			tr.shell(n, "ip link add to%d type veth peer name to%d netns %s", o, n, tr.pid[o])
			for from, to := range map[int]int{n: o, o: n} {
				tr.shell(from, "ip addr add 10.0.0.%d peer 10.0.0.%d dev to%[2]d; ip link set to%[2]d up", from, to)
			}
		}
	}
	for n := 1; n <= 3; n++ {
		tr.boot(n)
	}
	return tr
}

// path returns the name of a file in a machine's directory, which is its /var/lib.
func (tr *triangle) path(n int, name string) string {
	return filepath.Join(tr.dir, fmt.Sprintf("10.0.0.%d", n), name)
}

func (tr *triangle) create(n int) {
	holder := exec.Command("unshare", "--net", "--mount", "sh", "-ec",
		`mount -t tmpfs run /run; mount --bind "$0" /var/lib; ip link set lo up; echo; exec cat`, tr.path(n, ""))
	in, err1 := holder.StdinPipe()
	out, err2 := holder.StdoutPipe()
	if err := errors.Join(err1, err2, holder.Start()); err != nil {
		tr.t.Fatal(err)
	}
	tr.t.Cleanup(func() {
		tr.kill(n)
		if err := errors.Join(in.Close(), holder.Wait()); err != nil {
			tr.t.Error(err)
		}
		if tr.t.Failed() {
			tr.t.Log(machines.TailsIn(tr.path(n, "")))
		}
	})
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		tr.t.Fatalf("machine %d has no namespaces: %v", n, err)
	}
	tr.pid[n] = fmt.Sprint(holder.Process.Pid)
	tr.shell(n, `sed -i 's:/etc/cairn:/var/lib:; s:"500G":"4G"\nthin = true:' /var/lib/*.toml`)
	// The machines see each other's processes, and a fencing agent knows its guests by their directory.
	tr.shell(n, `sed -i 's:/var/lib/cairn/host:&%d:' /var/lib/*.toml`, n)
	tr.shell(n, "nft 'add table ip cuts; add chain ip cuts in { type filter hook input priority 0; }'")
}

// on returns the arguments with which nsenter runs a command on a machine.
func (tr *triangle) on(n int, command ...string) []string {
	return append([]string{"--target", tr.pid[n], "--net", "--mount"}, command...)
}

func (tr *triangle) shell(n int, format string, args ...any) {
	tr.t.Helper()
	testkit.Tool(tr.t, "nsenter", tr.on(n, "sh", "-ec", fmt.Sprintf(format, args...))...)
}

// boot starts the daemons for which a machine has a configuration.
func (tr *triangle) boot(n int) {
	for _, kind := range []string{"meta", "host", "guard"} {
		file := strings.Replace(kind, "guard", "host", 1) + ".toml"
		if _, err := os.Stat(tr.path(n, file)); errors.Is(err, os.ErrNotExist) {
			continue
		}
		name := fmt.Sprint(kind, "-", n)
		d := &cluster.Daemon{Name: name, Kind: kind, Config: "/var/lib/" + file, Log: tr.path(n, name+".log"), Wrapper: append([]string{"nsenter"}, tr.on(n)...)}
		tr.daemons[n] = append(tr.daemons[n], d)
		tr.start(d)
	}
}

func (tr *triangle) start(d *cluster.Daemon) {
	d.Program = tr.program
	err := d.Start()
	if err == nil && d.Kind == "meta" { // commands on the machine need its credential
		err = d.WaitReady(tr.t.Context())
	}
	if err != nil {
		tr.t.Fatal(err)
	}
}

func (tr *triangle) kill(n int) {
	for _, d := range tr.daemons[n] {
		if d.Exited() {
			tr.t.Errorf("%s had ended by itself: %v", d.Name, d.Process().Wait())
		}
	}
	if err := tr.daemons[n].Stop(syscall.SIGKILL); err != nil {
		tr.t.Error(err)
	}
	delete(tr.daemons, n)
}

// restart restarts a machine's daemons one at a time, as the package does.
func (tr *triangle) restart(n int) {
	for _, d := range tr.daemons[n] {
		if err := d.Stop(syscall.SIGTERM); err != nil {
			tr.t.Fatal(err)
		}
		tr.start(d)
	}
}

// cut silently drops all packets between two machines.
func (tr *triangle) cut(a, b int) {
	for from, to := range map[int]int{a: b, b: a} {
		tr.shell(to, "nft add rule ip cuts in ip saddr 10.0.0.%d drop", from)
	}
}

// lose ends a machine's daemons so that the others see no connection close.
func (tr *triangle) lose(n int) {
	tr.cut(n, n%3+1)
	tr.cut(n, (n+1)%3+1)
	tr.kill(n)
}

// reconnect undoes all cuts.
func (tr *triangle) reconnect() {
	for n := range tr.pid {
		tr.shell(n, "nft flush chain ip cuts in")
	}
}

// cairn runs a command on a machine. Its arguments are separated by spaces.
func (tr *triangle) cairn(n int, format string, args ...any) testkit.Result {
	tr.t.Helper()
	line := fmt.Sprintf(format, args...) + " --meta 10.0.0.1:7100,10.0.0.2:7100,10.0.0.3:7100"
	return testkit.Run(tr.t, "nsenter", append(tr.on(n, testkit.Binary(tr.t)), strings.Fields(line)...)...)
}

func (tr *triangle) ok(n int, format string, args ...any) string {
	tr.t.Helper()
	r := tr.cairn(n, format, args...)
	if r.Status != 0 {
		tr.t.Fatalf("machine %d: cairn %s: %s", n, fmt.Sprintf(format, args...), r.Err)
	}
	return r.Out
}

// attach moves a volume to a machine's host, and returns a URI that works outside the machine.
func (tr *triangle) attach(n int, volume, flags string) string {
	tr.t.Helper()
	return strings.Replace(tr.ok(n, "volume attach %s --host host-%d %s", volume, n, flags), "/var/lib", tr.path(n, ""), 1)
}

// await repeats a command until its output is accepted.
func (tr *triangle) await(n int, command string, accept func(out string) bool) {
	tr.t.Helper()
	testkit.Until(tr.t, "the expected output of cairn "+command, func() bool {
		return accept(tr.cairn(n, "%s", command).Out)
	})
}
