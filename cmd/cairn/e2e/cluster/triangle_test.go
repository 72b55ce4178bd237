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

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// triangle is the machines 10.0.0.1 to 10.0.0.3, with a cable between each two. Each has its own
// network, /run and /var/lib.
type triangle struct {
	t       *testing.T
	dir     string
	program string         // of the daemons that start next
	pid     map[int]string // of the process that holds a machine's namespaces
	daemons map[int][]*exec.Cmd
}

// newTriangle starts the cluster that `cairn config new` writes for the arguments.
func newTriangle(t *testing.T, program string, args ...string) *triangle {
	testenv.Root(t)
	testenv.Programs(t, "unshare", "nsenter", "ip", "nft")
	tr := &triangle{t: t, dir: testkit.Dir(t), program: program, pid: map[int]string{}, daemons: map[int][]*exec.Cmd{}}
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
		if log, err := os.ReadFile(tr.path(n, "log")); err == nil && tr.t.Failed() {
			tr.t.Logf("machine %d said:\n%s", n, log[max(0, len(log)-8000):])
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

type triangleDaemon struct{ command, file string }

var triangleDaemons = []triangleDaemon{{"meta", "meta.toml"}, {"host", "host.toml"}, {"guard", "host.toml"}}

// boot starts the daemons for which a machine has a configuration.
func (tr *triangle) boot(n int) {
	for _, d := range triangleDaemons {
		if _, err := os.Stat(tr.path(n, d.file)); !errors.Is(err, os.ErrNotExist) {
			tr.daemons[n] = append(tr.daemons[n], tr.start(n, d))
		}
	}
}

func (tr *triangle) start(n int, d triangleDaemon) *exec.Cmd {
	cmd := exec.Command("nsenter", tr.on(n, "sh", "-c", `exec "$0" $1 run --config /var/lib/$2 2>> /var/lib/log`, tr.program, d.command, d.file)...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err := errors.Join(err, cmd.Start()); err != nil {
		tr.t.Fatal(err)
	}
	if d.command == "meta" { // commands on the machine need its credential
		if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
			tr.t.Fatalf("the metadata node of machine %d did not start: %v", n, err)
		}
	}
	return cmd
}

func (tr *triangle) kill(n int) {
	for _, cmd := range tr.daemons[n] {
		if err := errors.Join(cmd.Process.Kill(), cmd.Wait()); cmd.ProcessState.Exited() {
			tr.t.Errorf("%v had ended by itself: %v", cmd.Args, err)
		}
	}
	delete(tr.daemons, n)
}

// restart restarts a machine's daemons one at a time, as the package does.
func (tr *triangle) restart(n int) {
	for i, cmd := range tr.daemons[n] {
		if err := errors.Join(cmd.Process.Signal(syscall.SIGTERM), cmd.Wait()); err != nil {
			tr.t.Fatalf("%v: %v", cmd.Args, err)
		}
		tr.daemons[n][i] = tr.start(n, triangleDaemons[i])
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
	var last testkit.Result
	defer func() {
		if tr.t.Failed() {
			tr.t.Log(last.Out, last.Err)
		}
	}()
	testkit.Until(tr.t, "the expected output of cairn "+command, func() bool {
		last = tr.cairn(n, "%s", command)
		return accept(last.Out)
	})
}
