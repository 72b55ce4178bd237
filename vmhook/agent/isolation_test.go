package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
	"github.com/cairnstore/cairn/vmhook/machine"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// serve proxies the connections to a machine's private socket to the NBD server.
func (x *exports) serve(l net.Listener, _ func(string) bool) {
	go func() {
		for {
			in, err := l.Accept()
			if err != nil {
				return
			}
			out, err := net.Dial("unix", x.sock)
			if err != nil {
				_ = in.Close()
				continue
			}
			for _, d := range [][2]net.Conn{{in, out}, {out, in}} {
				go func() { _, _ = io.Copy(d[0], d[1]); _ = d[0].Close() }()
			}
		}
	}()
}

// needSandbox skips the test if QEMU cannot run in a sandbox, as where an ordinary user may not
// create user namespaces.
func needSandbox(t *testing.T, x *exports) {
	t.Helper()
	if why := newFixture(t, x).uncaged(); why != "" {
		testenv.Missing(t, "a sandbox for QEMU (%s)", why)
	}
}

// Each machine gets its own user and socket, and nothing remains after it stops.
func TestIsolationGivesEachMachineAUser(t *testing.T) {
	testenv.Root(t)
	ctx := testContext(t)
	f := newFixture(t, newExports(t, "a", "b"))
	seen := map[string]bool{}
	for _, name := range []string{"a", "b"} {
		if err := f.Start(ctx, vmOf("vm-"+name, name)); err != nil {
			t.Fatal(err)
		}
		s, err := f.Show(ctx, "vm-"+name)
		if err != nil {
			t.Fatal(err)
		}
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", s.PID))
		if err != nil {
			t.Fatal(err)
		}
		if pid, err := os.ReadFile(filepath.Join(f.x.dir, "vm", "vm-"+name, "qemu.pid")); err != nil || string(pid) != fmt.Sprintln(s.PID) {
			t.Errorf("its pid file says %q, %v; it is %d", pid, err, s.PID)
		}
		_, uid, _ := strings.Cut(string(text), "\nUid:\t")
		uid, _, _ = strings.Cut(uid, "\t")
		if seen[uid] || !strings.HasPrefix(uid, "2100000") {
			t.Errorf("vm-%s runs as user %s, after %v", name, uid, seen)
		}
		seen[uid] = true
	}
	if why := f.Open(ctx); why != "" {
		t.Errorf("not isolated: %s", why)
	}
	if err := f.stopAll(ctx, true); err != nil {
		t.Fatal(err)
	}
	left, err := filepath.Glob(filepath.Join(f.x.dir, "vm", "*", "to", "*"))
	for uid := range seen {
		groups, gerr := filepath.Glob("/sys/fs/cgroup/*/cairn-vms/cairn-vm-" + uid)
		left, err = append(left, groups...), errors.Join(err, gerr)
	}
	if err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

// A connection made to a machine's socket while no host process runs is served by the next one.
func TestDiskSocketSurvivesHostRestart(t *testing.T) {
	ctx := testContext(t)
	x := newExports(t, "a")
	needSandbox(t, x)
	first := newFixture(t, x)
	if err := first.Start(ctx, vmOf("vm", "a")); err != nil {
		t.Fatal(err)
	}
	e, err := first.find(ctx, "vm")
	if err != nil {
		t.Fatal(err)
	}
	path := e.socket.Addr().String()
	first.Close()
	if err := e.socket.Close(); err != nil {
		t.Fatal(err)
	}
	c, err := net.Dial("unix", path)
	if err != nil {
		t.Fatalf("there is no queue to wait in: %v", err)
	}
	second := newFixture(t, x)
	if _, err := second.Adopt(ctx); err != nil {
		t.Fatal(err)
	}
	greeting := make([]byte, 8)
	if err := c.SetDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, greeting); err != nil || string(greeting) != "NBDMAGIC" {
		t.Errorf("served %q, %v", greeting, err)
	}
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}

// A machine that an older version started has no sandbox. It is adopted as it is and reported as
// not isolated.
func TestAdoptMachineWithoutSandbox(t *testing.T) {
	ctx := testContext(t)
	x := newExports(t, "a")
	needSandbox(t, x)
	first := fixtureWith(t, x, nil)
	if err := first.Start(ctx, vmOf("old", "a")); err != nil {
		t.Fatal(err)
	}
	first.Close()
	second := newFixture(t, x)
	if names, err := second.Adopt(ctx); err != nil || len(names) != 1 {
		t.Fatalf("adopted %v, %v", names, err)
	}
	if why := second.Open(ctx); !strings.Contains(why, "started old;") {
		t.Errorf("it is said to be isolated: %q", why)
	}
	x.size(t, "a", 2<<20)
	if err := second.Refresh(ctx, "a", 2<<20); err != nil {
		t.Errorf("it does not reach its disk: %v", err)
	}
	if err := second.Stop(ctx, "old", true); err != nil {
		t.Fatal(err)
	}
	if why := second.Open(ctx); why != "" {
		t.Errorf("after its end: %s", why)
	}
}

// A QEMU that cannot be sandboxed, here because it is a shell script, still runs and is reported as
// not isolated.
func TestIsolationFailureIsReported(t *testing.T) {
	ctx := testContext(t)
	f := newFixture(t, newExports(t, "a"))
	f.cfg.QEMU = filepath.Join(f.x.dir, "qemu")
	if err := os.WriteFile(f.cfg.QEMU, []byte("#!/bin/sh\nexec qemu-system-x86_64 \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := f.Start(ctx, vmOf("vm", "a")); err != nil {
		t.Fatal(err)
	}
	if why := f.Open(ctx); !strings.Contains(why, "in isolation") {
		t.Errorf("why it is not isolated: %q", why)
	}
}

// A host that must isolate QEMU and cannot reports that to the scheduler, and starts and receives no
// machine until it can.
func TestRequiredIsolation(t *testing.T) {
	ctx, x := testContext(t), newExports(t, "a")
	needSandbox(t, x)
	real, err := exec.LookPath(machine.QEMU)
	if err != nil {
		t.Fatal(err)
	}
	bin := t.TempDir()
	script := filepath.Join(bin, machine.QEMU)
	if err := os.WriteFile(script, []byte("#!/bin/sh\nexec "+real+" \"$@\"\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	f := fixtureWith(t, x, &Isolation{Users: cage.Users{First: 2100000000, Last: 2100000999}, Serve: x.serve, Required: true})
	if problem := f.Platform(ctx).Problem; !strings.Contains(problem, "require_vm_isolation") || !f.Refuses() || f.Open(ctx) == "" {
		t.Errorf("the platform's problem is %q; refuses: %v; not isolated: %q", problem, f.Refuses(), f.Open(ctx))
	}
	if err := f.Start(ctx, vmOf("vm", "a")); !platform.IsFault(err) || !strings.Contains(err.Error(), "require_vm_isolation") {
		t.Errorf("start: %v", err)
	}
	if _, err := f.Accept(ctx, &pb.ReceiveVMRequest{Running: &pb.RunningVM{}}, "h"); err == nil || !strings.Contains(err.Error(), "require_vm_isolation") {
		t.Errorf("accept: %v", err)
	}
	if _, err := f.Receive(ctx, vmOf("vm", "a"), "host-2", []uint64{1 << 20}, nil); err == nil || !strings.Contains(err.Error(), "in isolation") {
		t.Errorf("receive: %v", err)
	}
	if err := os.Remove(script); err != nil {
		t.Fatal(err)
	}
	if err := f.Start(ctx, vmOf("vm", "a")); err != nil || f.Refuses() || f.Open(ctx) != "" {
		t.Errorf("with a QEMU that can be isolated: %v; not isolated: %q", err, f.Open(ctx))
	}
}

// A kernel that no administrator chose must not be in a private directory.
func TestStartRejectsPublicKernelInPrivateDirectory(t *testing.T) {
	f := newFixture(t, newExports(t, "a"))
	v := vmOf("vm", "a")
	v.Kernel, v.PublicBoot = filepath.Join(f.x.dir, "private", "kernel"), true
	if err := errors.Join(os.Mkdir(filepath.Dir(v.Kernel), 0o700), os.WriteFile(v.Kernel, nil, 0o644)); err != nil {
		t.Fatal(err)
	}
	if err := f.Start(testContext(t), v); !errors.Is(err, status.Permission) || !strings.Contains(err.Error(), "not every user") {
		t.Errorf("start: %v", err)
	}
}

// A host boots guests only from its boot directories.
func TestStartRejectsKernelOutsideBootDirs(t *testing.T) {
	f := newFixture(t, newExports(t, "a"))
	f.cfg.BootDirs = []string{filepath.Join(f.x.dir, "boot")}
	v := vmOf("vm", "a")
	v.Kernel = filepath.Join(f.x.dir, "disks", "a")
	for _, start := range []func(context.Context, *pb.VM) error{f.Start, func(ctx context.Context, v *pb.VM) error {
		_, err := f.Receive(ctx, v, "host-2", []uint64{1 << 20}, nil)
		return err
	}} {
		if err := start(testContext(t), v); !errors.Is(err, status.Permission) || !strings.Contains(err.Error(), "outside this host's boot directories") {
			t.Errorf("a kernel from elsewhere: %v", err)
		}
	}
}
