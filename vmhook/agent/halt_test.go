package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// A halted machine needs no detach to end, and the next agent has it restarted, even in the same boot.
func TestHaltedMachineIsReportedAsRebooted(t *testing.T) {
	ctx := testContext(t)
	x := newExports(t, "a", "b")
	first := newFixture(t, x)
	must(t, first.Start(ctx, vmOf("vm", "a")))
	first.RefuseStarts()
	if err := first.Start(ctx, vmOf("late", "b")); !errors.Is(err, status.Shutdown) {
		t.Errorf("a start during the shutdown: %v", err)
	}
	x.set("", status.Errorf(status.Unavailable, "no quorum"))
	brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond) // there is no guest that could react
	defer cancel()
	if forced, err := first.Halt(brief, "vm"); !forced || err != nil || !first.Idle() {
		t.Fatalf("forced off: %v, %v", forced, err)
	}
	if got := <-first.exits; got != "vm: "+Asked {
		t.Errorf("the exit is reported as %q, to which the restart policy would apply", got)
	}
	first.Close()

	x.set("", nil)
	second := newFixture(t, x)
	if names, err := second.Adopt(ctx); err != nil || len(names) > 0 || len(second.exits) != 1 {
		t.Fatalf("adopted %v, %v, with %d exits", names, err, len(second.exits))
	}
	if got := <-second.exits; got != "vm: "+Rebooted {
		t.Errorf("the next agent reports %q", got)
	}
}

// An adopted machine gets its cgroup, which it lacks if the host process died while it started the machine.
func TestAdoptedMachineGetsItsCgroup(t *testing.T) {
	testenv.Root(t)
	ctx := testContext(t)
	x := newExports(t, "a")
	needSandbox(t, x)
	first := newFixture(t, x)
	must(t, first.Start(ctx, vmOf("vm", "a")))
	e, err := first.find(ctx, "vm")
	must(t, err)
	pid, name := e.m.Status().PID, fmt.Sprint("cairn-vm-", e.uid)
	shared := func() bool {
		groups, err := os.ReadFile(fmt.Sprintf("/proc/%d/cgroup", pid))
		must(t, err)
		return !strings.Contains(string(groups), ":/"+name+"\n") &&
			(strings.Contains(string(groups), ":/cairn-vms/"+name+"\n") || strings.Contains(string(groups), "/machine.slice/cairn-vm-vm-"))
	}
	if !shared() {
		t.Fatal("the machine's cgroup has no parent that all machines share")
	}
	first.Close()
	other := filepath.Join("/sys/fs/cgroup/pids", name)
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil {
		other = filepath.Join("/sys/fs/cgroup", name)
	}
	must(t, os.Mkdir(other, 0o755))
	must(t, os.WriteFile(filepath.Join(other, "cgroup.procs"), fmt.Append(nil, pid), 0))

	_, err = newFixture(t, x).Adopt(ctx)
	must(t, err)
	await(t, "the other cgroup is empty", func() bool { return os.Remove(other) == nil })
	if !shared() {
		t.Error("the machine has not returned to the shared parent")
	}
}
