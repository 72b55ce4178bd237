package cli

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// The values of --exec and --undo, which ask the test to install a binary.
const (
	installCurrent = `echo current {machine} >&3; read status <&4; exit $status`
	installOld     = `echo old {machine} >&3; read status <&4; exit $status`
)

// An installer handles one such request of the process p, and returns its exit status.
type installer func(p *os.Process, program, machine string) int

// install restarts a machine's daemons as the package does.
func (u *upgrade) install(_ *os.Process, program, machine string) int {
	u.use(program)
	defer u.use(u.current)
	for _, kind := range []string{"meta-", "host-"} {
		if name := kind + strings.TrimPrefix(machine, "127.0.0."); u.stderr[name] != nil { // it has run before
			begun := time.Now()
			u.stop(name, syscall.SIGTERM)
			stopped := time.Now()
			u.start(name)
			u.t.Logf("%s stopped in %v and started in %v", name, stopped.Sub(begun), time.Since(stopped))
		}
	}
	return 0
}

// drive runs the current `cairn upgrade`, and returns its result and its requests.
func (u *upgrade) drive(install installer, args ...string) (r result, requests []string) {
	u.t.Helper()
	u.use(u.current)
	asked, ask, err := os.Pipe()
	answered, answer, err2 := os.Pipe()
	if err := errors.Join(err, err2); err != nil {
		u.t.Fatal(err)
	}
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(u.t.Context(), u.current, append([]string{"upgrade", "--meta", u.addrs(), "--timeout", "1m"}, args...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = u.dir, &out, &errs, []*os.File{ask, answered}
	if err := errors.Join(cmd.Start(), ask.Close()); err != nil {
		u.t.Fatal(err)
	}
	for lines := bufio.NewScanner(asked); lines.Scan(); {
		requests = append(requests, lines.Text())
		which, machine, _ := strings.Cut(lines.Text(), " ")
		fmt.Fprintln(answer, install(cmd.Process, map[string]string{"old": u.old, "current": u.current}[which], machine))
	}
	_ = cmd.Wait() // the status is returned
	if err := errors.Join(asked.Close(), answered.Close(), answer.Close()); err != nil {
		u.t.Fatal(err)
	}
	u.t.Logf("cairn upgrade %v:\n%s", args, &errs)
	return result{out.String(), errs.String(), cmd.ProcessState.ExitCode()}, requests
}

// changes runs an upgrade or a rollback, which must succeed with a number of requests.
func (u *upgrade) changes(machines int, args ...string) admin.Upgraded {
	u.t.Helper()
	r, requests := u.drive(u.install, append(args, "-o", "json")...)
	if r.status != exitOK || len(requests) != machines || strings.Contains(r.err, "warning") {
		u.t.Fatalf("status %d after %v, want %d machines", r.status, requests, machines)
	}
	u.checkNothingLeft()
	return decodeJSON[admin.Upgraded](u.t, r.out)
}

// refuses checks that an upgrade or a rollback stops before it runs a command.
func (u *upgrade) refuses(says string, args ...string) {
	u.t.Helper()
	if r, requests := u.drive(u.install, args...); r.status == exitOK || !strings.Contains(r.err, says) || len(requests) > 0 {
		u.t.Fatalf("status %d after %v, want a refusal with %q", r.status, requests, says)
	}
}

func (u *upgrade) checkNothingLeft() {
	u.t.Helper()
	if out := u.ok("host", "ls") + u.ok("volume", "ls") + u.ok("volume", "ls", "--deleted"); strings.Contains(out, "maintenance") || strings.Contains(out, "upgrade") {
		u.t.Fatalf("left behind:\n%s", out)
	}
}

// leader returns the machine of the metadata leader.
func (u *upgrade) leader() (machine string) {
	u.t.Helper()
	until(u.t, "a metadata node leads", func() bool {
		if r := u.cairn("meta", "ls", "-o", "json"); r.status == exitOK {
			for _, n := range decodeJSON[[]health.MetaNode](u.t, r.out) {
				if n.Leader {
					machine, _, _ = strings.Cut(n.Addr, ":")
				}
			}
		}
		return machine != ""
	})
	return machine
}

// relabeled returns a copy of the current binary that reports another release.
func relabeled(t *testing.T) string {
	b, err := os.ReadFile(bin(t))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "cairn")
	if err := os.WriteFile(file, bytes.ReplaceAll(b, []byte(build.Release), []byte("0"+build.Release[1:])), 0o700); err != nil {
		t.Fatal(err)
	}
	return file
}

func TestUpgradeSingleMachine(t *testing.T) {
	u := newUpgrade(t, relabeled(t))
	u.size = 1
	u.configure("")
	u.start("meta-1")
	u.start("host-1")
	u.ok("volume", "create", "db", "--size", "128M")
	u.write("db", 0, 1)
	u.changes(1, "--exec", installCurrent)
	u.changes(0, "--exec", installCurrent)
	u.verify("host-1")
}

// Machine 3 has only a metadata node, and machine 4 only a host.
func TestLongUpgradeStopsUndoesAndResumes(t *testing.T) {
	testenv.Long(t)
	u := newUpgrade(t, relabeled(t))
	for n := 1; n <= 3; n++ {
		u.config("meta.toml", n)
		u.start(fmt.Sprintf("meta-%d", n))
	}
	for _, n := range []int{1, 2, 4} {
		u.config("host.toml", n)
		u.start(fmt.Sprintf("host-%d", n))
	}
	u.ok("volume", "create", "lone", "--size", "128M", "--replicas", "1")
	u.write("lone", 0, 1)

	u.refuses("needs --exec")
	u.refuses("must contain {machine}", "--exec", "true")
	u.refuses("not a directory", "--exec", installCurrent, "--backup-dir", "none")
	u.refuses("--timeout must", "--exec", installCurrent, "--timeout", "0")
	u.refuses("no other replica: lone", "--exec", installCurrent)
	u.refuses("no unfinished upgrade", "rollback", "--exec", installOld)
	args := []string{"--exec", installCurrent, "--undo", installOld, "--allow-pause"}
	u.ok("host", "maintenance", "host-4", "--for", "1h")
	u.refuses("host-4 is in maintenance", args...)
	u.ok("host", "maintenance", "host-4", "--end")
	u.ok("volume", "create", "cairn-upgrade-check", "--size", "1M")
	u.refuses("rename it", args...)
	u.ok("volume", "rename", "cairn-upgrade-check", "mine")
	u.stop("host-4", syscall.SIGTERM)
	u.refuses("host-4 does not respond", append(args, "--timeout", "1s")...)
	u.install(nil, u.old, "127.0.0.4")
	plan := u.changes(0, "--dry-run", "--allow-pause").Machines
	if len(plan) != 4 || plan[3] != u.leader() {
		t.Fatalf("the order is %v, and %s leads", plan, u.leader())
	}

	r, requests := u.drive(func(p *os.Process, program, machine string) int {
		if u.install(p, program, machine); program == u.current {
			return 3
		}
		return 0
	}, args...)
	if r.status != exitFailed || !strings.Contains(r.err, "--undo has restored") || !slices.Equal(requests, []string{"current " + plan[0], "old " + plan[0]}) {
		t.Fatalf("a failing command: status %d after %v", r.status, requests)
	}
	u.checkNothingLeft()

	r, requests = u.drive(func(*os.Process, string, string) int { return 0 }, "--exec", installCurrent, "--allow-pause", "--timeout", "1s")
	if r.status != exitFailed || !strings.Contains(r.err, "instead of "+build.Release) || len(requests) != 1 {
		t.Fatalf("a command that installs nothing: status %d after %v", r.status, requests)
	}

	for _, sig := range []os.Signal{os.Kill, os.Interrupt} {
		r, requests = u.drive(func(p *os.Process, program, machine string) int {
			if err := p.Signal(sig); err != nil {
				t.Fatal(err)
			}
			return u.install(p, program, machine)
		}, args...)
		if r.status == exitOK || len(requests) != 1 {
			t.Fatalf("%v: status %d after %v", sig, r.status, requests)
		}
	}
	r, requests = u.drive(func(p *os.Process, program, machine string) int {
		if machine == u.leader() {
			t.Errorf("%s restarts while it leads", machine)
		}
		return u.install(p, program, machine)
	}, append(args, "-o", "json")...)
	if r.status != exitOK || len(requests) != 2 {
		t.Fatalf("the rest: status %d after %v", r.status, requests)
	}
	tool(t, u.current, "meta", "restore", "--check", filepath.Join(u.dir, decodeJSON[admin.Upgraded](t, r.out).Backup))
	u.changes(0, args...)
	u.ok("upgrade", "finish")
	u.verify("host-1")
}
