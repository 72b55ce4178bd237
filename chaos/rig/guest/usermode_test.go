package guest

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// This file runs User-mode Linux (Debian's user-mode-linux) as a test machine. Its programs run at
// native speed, and it sees this machine's files read-only.

// userModeInit is the init script. It ends by keeping a shell running for Console.
const userModeInit = `#!/bin/sh
export PATH=%[1]s:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run/home TERM=dumb PS1='cairn# '
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs run /run
mkdir /run/home
insmod %[2]s
ip link set lo up
ip addr add %[3]s/30 dev eth0 && ip link set eth0 up
cd /run
echo "cairn guest ready"
while :; do busybox setsid busybox cttyhack sh; done
`

// requireUserMode skips the test unless this machine can run User-mode Linux with a NIC. It
// returns the path of that kernel's NBD module.
func requireUserMode(t *testing.T) string {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "linux.uml", "ip", "busybox", "/dev/net/tun")
	modules, err := filepath.Glob("/usr/lib/uml/modules/*/kernel/drivers/block/nbd.ko")
	if err != nil || len(modules) != 1 {
		testenv.Missing(t, "the NBD module of Debian's user-mode-linux")
	}
	return modules[0]
}

// userMode starts the machine with the given programs, each a name and a path. The machine reaches
// the outer one at r.around.
func (r *kernelRig) userMode(programs ...[2]string) {
	t := r.t
	t.Helper()
	dir, err := os.MkdirTemp("", "uml")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			t.Error(err)
		}
	})
	module := requireUserMode(t)
	card := fmt.Sprintf("uml%d", os.Getpid())
	subnet := fmt.Sprintf("10.213.%d.", os.Getpid()%250)
	r.around = subnet + "1"
	host := func(args ...string) {
		if out, err := exec.Command("ip", args...).CombinedOutput(); err != nil {
			t.Fatalf("ip %s: %v: %s", strings.Join(args, " "), err, out)
		}
	}
	host("tuntap", "add", card, "mode", "tap")
	t.Cleanup(func() { host("link", "del", card) })
	host("addr", "add", r.around+"/30", "dev", card)
	host("link", "set", card, "up")
	bin := filepath.Join(dir, "bin")
	err = os.Mkdir(bin, 0o755)
	for _, p := range programs {
		err = errors.Join(err, os.Symlink(p[1], filepath.Join(bin, p[0])))
	}
	begin := filepath.Join(dir, "init")
	err = errors.Join(err, os.WriteFile(filepath.Join(bin, "cairn-loop"), loopScript, 0o755),
		os.WriteFile(begin, fmt.Appendf(nil, userModeInit, bin, module, subnet+"2"), 0o755))
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command("linux.uml", "mem=768M", "root=/dev/root", "rootfstype=hostfs", "rootflags=/", "ro", "quiet",
		"init="+begin, "eth0=tuntap,"+card, "con0=fd:3,fd:3", "con=null", "uml_dir="+dir)
	cmd.Env = append(os.Environ(), "TMPDIR="+dir) // its memory is backed by a file there
	r.con = startUserMode(t, cmd)
	if err := r.con.Login(r.ctx); err != nil {
		t.Fatal(err)
	}
}

// startUserMode starts the kernel with a console, and kills it at the end of the test.
func startUserMode(t *testing.T, cmd *exec.Cmd) *Console {
	t.Helper()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	mine, its := os.NewFile(uintptr(ends[0]), "console"), os.NewFile(uintptr(ends[1]), "console")
	conn, err := net.FileConn(mine)
	if err = errors.Join(err, mine.Close()); err != nil {
		t.Fatal(err)
	}
	cmd.ExtraFiles = []*os.File{its}
	cmd.SysProcAttr = &unix.SysProcAttr{Setpgid: true}
	if err := errors.Join(cmd.Start(), its.Close()); err != nil {
		t.Fatal(err)
	}
	c := &Console{conn: conn, fresh: make(chan struct{}, 1)}
	c.wg.Go(c.read)
	t.Cleanup(func() {
		if err := unix.Kill(-cmd.Process.Pid, unix.SIGKILL); err != nil && !errors.Is(err, unix.ESRCH) {
			t.Error(err)
		}
		var exit *exec.ExitError
		if err := cmd.Wait(); err != nil && !errors.As(err, &exit) {
			t.Error(err)
		}
		_ = c.Close() // the kernel is already gone
	})
	return c
}
