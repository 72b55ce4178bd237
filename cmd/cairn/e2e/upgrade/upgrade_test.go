package upgrade_test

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

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// An installer handles one such request of the process p, and returns its exit status.
type installer func(p *os.Process, program, machine string) int

// install restarts a machine's daemons as the package does.
func (u *upgrade) install(_ *os.Process, program, machine string) int {
	u.use(program)
	defer u.use(u.current)
	for _, kind := range []string{"meta-", "host-"} {
		if name := kind + strings.TrimPrefix(machine, "127.0.0."); u.HasRun(name) {
			begun := time.Now()
			u.Stop(name, syscall.SIGTERM)
			stopped := time.Now()
			u.Start(name)
			u.T.Logf("%s stopped in %v and started in %v", name, stopped.Sub(begun), time.Since(stopped))
		}
	}
	return 0
}

// drive runs the current `cairn upgrade`, and returns its result and its requests.
func (u *upgrade) drive(install installer, args ...string) (r testkit.Result, requests []string) {
	u.T.Helper()
	u.use(u.current)
	asked, ask, err := os.Pipe()
	answered, answer, err2 := os.Pipe()
	if err := errors.Join(err, err2); err != nil {
		u.T.Fatal(err)
	}
	var out, errs bytes.Buffer
	cmd := exec.CommandContext(u.T.Context(), u.current, append([]string{"upgrade", "--meta", u.MetaAddrs(), "--timeout", "1m"}, args...)...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = u.Dir, &out, &errs, []*os.File{ask, answered}
	if err := errors.Join(cmd.Start(), ask.Close()); err != nil {
		u.T.Fatal(err)
	}
	for lines := bufio.NewScanner(asked); lines.Scan(); {
		requests = append(requests, lines.Text())
		which, machine, _ := strings.Cut(lines.Text(), " ")
		fmt.Fprintln(answer, install(cmd.Process, map[string]string{"old": u.old, "current": u.current}[which], machine))
	}
	_ = cmd.Wait() // the status is returned
	if err := errors.Join(asked.Close(), answered.Close(), answer.Close()); err != nil {
		u.T.Fatal(err)
	}
	u.T.Logf("cairn upgrade %v:\n%s", args, &errs)
	return testkit.Result{Out: out.String(), Err: errs.String(), Status: cmd.ProcessState.ExitCode()}, requests
}

// changes runs an upgrade or a rollback, which must succeed with a number of requests.
func (u *upgrade) changes(machines int, args ...string) clusterops.Upgraded {
	u.T.Helper()
	r, requests := u.drive(u.install, append(args, "-o", "json")...)
	if r.Status != testkit.ExitOK || len(requests) != machines || strings.Contains(r.Err, "warning") {
		u.T.Fatalf("status %d after %v, want %d machines", r.Status, requests, machines)
	}
	u.checkNothingLeft()
	return testkit.Decode[clusterops.Upgraded](u.T, r.Out)
}

// refuses checks that an upgrade or a rollback stops before it runs a command.
func (u *upgrade) refuses(says string, args ...string) {
	u.T.Helper()
	if r, requests := u.drive(u.install, args...); r.Status == testkit.ExitOK || !strings.Contains(r.Err, says) || len(requests) > 0 {
		u.T.Fatalf("status %d after %v, want a refusal with %q", r.Status, requests, says)
	}
}

func (u *upgrade) checkNothingLeft() {
	u.T.Helper()
	if out := u.OK("host", "ls") + u.OK("volume", "ls") + u.OK("volume", "ls", "--deleted"); strings.Contains(out, "maintenance") || strings.Contains(out, "upgrade") {
		u.T.Fatalf("left behind:\n%s", out)
	}
}

// leader returns the machine of the metadata leader.
func (u *upgrade) leader() (machine string) {
	u.T.Helper()
	testkit.Until(u.T, "a metadata node leads", func() bool {
		if r := u.Cairn("meta", "ls", "-o", "json"); r.Status == testkit.ExitOK {
			for _, n := range testkit.Decode[[]health.MetaNode](u.T, r.Out) {
				if n.Leader {
					machine, _, _ = strings.Cut(n.Addr, ":")
				}
			}
		}
		return machine != ""
	})
	return machine
}

func TestUpgradeSingleMachine(t *testing.T) {
	u := newUpgrade(t, testkit.Relabeled(t))
	u.size = 1
	u.configure()
	u.Start("meta-1")
	u.Start("host-1")
	u.OK("volume", "create", "db", "--size", "128M")
	u.write("db", 0, 1)
	u.changes(1, "--exec", testkit.InstallCurrent)
	u.changes(0, "--exec", testkit.InstallCurrent)
	u.verify("host-1")
}

// Machine 3 has only a metadata node, and machine 4 only a host.
func TestLongUpgradeStopsUndoesAndResumes(t *testing.T) {
	testenv.Long(t)
	u := newUpgrade(t, testkit.Relabeled(t))
	for n := 1; n <= 3; n++ {
		u.Configure("meta.toml", n)
		u.Start(fmt.Sprintf("meta-%d", n))
	}
	for _, n := range []int{1, 2, 4} {
		u.Configure("host.toml", n)
		u.Start(fmt.Sprintf("host-%d", n))
	}
	u.OK("volume", "create", "lone", "--size", "128M", "--replicas", "1")
	u.write("lone", 0, 1)

	u.refuses("needs --exec")
	u.refuses("must contain {machine}", "--exec", "true")
	u.refuses("not a directory", "--exec", testkit.InstallCurrent, "--backup-dir", "none")
	u.refuses("--timeout must", "--exec", testkit.InstallCurrent, "--timeout", "0")
	u.refuses("no other replica: lone", "--exec", testkit.InstallCurrent)
	u.refuses("no unfinished upgrade", "rollback", "--exec", testkit.InstallOld)
	args := []string{"--exec", testkit.InstallCurrent, "--undo", testkit.InstallOld, "--allow-pause"}
	u.OK("host", "maintenance", "host-4", "--for", "1h", "--force")
	u.refuses("host-4 is in maintenance", args...)
	u.OK("host", "maintenance", "host-4", "--end")
	u.OK("volume", "create", "cairn-upgrade-check", "--size", "1M")
	u.refuses("rename it", args...)
	u.OK("volume", "rename", "cairn-upgrade-check", "mine")
	u.Stop("host-4", syscall.SIGTERM)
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
	if r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "--undo has restored") || !slices.Equal(requests, []string{"current " + plan[0], "old " + plan[0]}) {
		t.Fatalf("a failing command: status %d after %v", r.Status, requests)
	}
	u.checkNothingLeft()

	r, requests = u.drive(func(*os.Process, string, string) int { return 0 }, "--exec", testkit.InstallCurrent, "--allow-pause", "--timeout", "1s")
	if r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "instead of "+build.Release) || len(requests) != 1 {
		t.Fatalf("a command that installs nothing: status %d after %v", r.Status, requests)
	}

	for _, sig := range []os.Signal{os.Kill, os.Interrupt} {
		r, requests = u.drive(func(p *os.Process, program, machine string) int {
			if err := p.Signal(sig); err != nil {
				t.Fatal(err)
			}
			return u.install(p, program, machine)
		}, args...)
		if r.Status == testkit.ExitOK || len(requests) != 1 {
			t.Fatalf("%v: status %d after %v", sig, r.Status, requests)
		}
	}
	r, requests = u.drive(func(p *os.Process, program, machine string) int {
		if machine == u.leader() {
			t.Errorf("%s restarts while it leads", machine)
		}
		return u.install(p, program, machine)
	}, append(args, "-o", "json")...)
	if r.Status != testkit.ExitOK || len(requests) != 2 {
		t.Fatalf("the rest: status %d after %v", r.Status, requests)
	}
	testkit.Tool(t, u.current, "meta", "restore", "--check", filepath.Join(u.Dir, testkit.Decode[clusterops.Upgraded](t, r.Out).Backup))
	u.changes(0, args...)
	u.OK("upgrade", "finish")
	u.verify("host-1")
}
