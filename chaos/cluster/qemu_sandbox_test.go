// This file checks what a QEMU process can reach from inside its sandbox.

package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/client"
)

// within runs f with the user, namespaces and file system view of another process.
func within(t *testing.T, pid int, f func()) {
	t.Helper()
	failed := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so that the thread ends with this goroutine
		err := enter(pid)
		if err == nil {
			f()
		}
		failed <- err
	}()
	if err := <-failed; err != nil {
		t.Fatal(err)
	}
}

func enter(pid int) error {
	var st unix.Stat_t
	if err := errors.Join(unix.Stat(fmt.Sprintf("/proc/%d", pid), &st), unix.Unshare(unix.CLONE_FS)); err != nil {
		return err
	}
	var spaces []int
	for _, ns := range []string{"net", "ipc", "mnt"} {
		fd, err := unix.Open(fmt.Sprintf("/proc/%d/ns/%s", pid, ns), unix.O_RDONLY|unix.O_CLOEXEC, 0)
		if err != nil {
			return err
		}
		spaces = append(spaces, fd)
	}
	for _, fd := range spaces {
		if err := errors.Join(unix.Setns(fd, 0), unix.Close(fd)); err != nil {
			return err
		}
	}
	uid, gid := uintptr(st.Uid), uintptr(st.Gid)
	for _, call := range [][4]uintptr{{unix.SYS_SETGROUPS}, {unix.SYS_SETRESGID, gid, gid, gid}, {unix.SYS_SETRESUID, uid, uid, uid}} {
		if _, _, errno := unix.RawSyscall(call[0], call[1], call[2], call[3]); errno != 0 {
			return errno
		}
	}
	return nil
}

// checkSandboxed checks that a process has its own user and namespaces. Otherwise looking from
// inside would prove nothing.
func checkSandboxed(t *testing.T, pid int) {
	t.Helper()
	var st unix.Stat_t
	if err := unix.Stat(fmt.Sprintf("/proc/%d", pid), &st); err != nil || st.Uid == 0 {
		t.Fatalf("QEMU runs as user %d, %v", st.Uid, err)
	}
	for _, ns := range []string{"net", "ipc", "mnt"} {
		its, err := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, ns))
		mine, merr := os.Readlink("/proc/self/ns/" + ns)
		if err != nil || merr != nil || its == mine {
			t.Fatalf("QEMU's namespace %s is %s, and the host's %s: %v, %v", ns, its, mine, err, merr)
		}
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"CapEff:\t0000000000000000", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"} {
		if !strings.Contains(string(text), want) {
			t.Errorf("QEMU has no %q: %s", want, text)
		}
	}
}

// TestLongQEMUReachesItsDiskOnly inspects the host as a guest would after escaping into its QEMU
// process. It also checks that the VM's disks reconnect after the host's process is killed.
func TestLongQEMUReachesItsDiskOnly(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	img := guestImage(t)
	c := startCluster(t)
	m := startMobile(t, c, img)
	if err := c.CreateVolume(m.ctx, "secret", 64<<20, 1); err != nil {
		t.Fatal(err)
	}
	m.cairn("vm", "create", "other", "--volume", "secret", "--memory", "64M")
	m.cairn("vm", "start", "other", "--host", "host-1")
	v, err := m.show()
	if err != nil {
		t.Fatal(err)
	}
	var other vmRow
	hosts, err := c.Hosts(m.ctx)
	if err = errors.Join(err, c.Query(m.ctx, &other, "vm", "show", "other")); err != nil || other.Pid == 0 {
		t.Fatal(other, err)
	}
	checkSandboxed(t, v.Pid)
	within(t, v.Pid, func() {
		seesNoFiles(t, c.Dir())
		seesNoNetwork(t, hosts)
		if err := unix.Kill(other.Pid, 0); !errors.Is(err, unix.EPERM) {
			t.Errorf("a signal to another VM: %v", err)
		}
		opensItsDisks(t, m.ctx, filepath.Join(c.Dir(), "host-1"))
	})
	for range 3 {
		before := m.count()
		if err := c.Kill("host-1"); err != nil {
			t.Fatal(err)
		}
		m.settled()
		m.counts(before)
	}
	m.cairn("vm", "stop", "other", "--force")
	m.cairn("vm", "stop", vmName)
}

// seesNoFiles checks every visible file outside the system's library directories.
func seesNoFiles(t *testing.T, dir string) {
	mine := filepath.Join(dir, "host-1", "vm", vmName)
	var seen []string
	err := filepath.WalkDir("/", func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		if d.IsDir() {
			if slices.Contains([]string{"/lib", "/lib64", "/usr/lib", "/usr/lib64", "/usr/share"}, path) {
				return fs.SkipDir
			}
			return nil
		}
		seen = append(seen, path)
		return nil
	})
	if err != nil {
		t.Errorf("look around: %v", err)
	}
	for _, path := range seen {
		ok := strings.HasPrefix(path, "/dev/") || strings.HasPrefix(path, "/usr/bin/qemu-system-") || path == "/etc/ld.so.cache" ||
			strings.HasPrefix(path, mine+"/") || strings.Contains(path, "/vmlinuz") || strings.Contains(path, "/initrd")
		if !ok {
			t.Errorf("it sees %s", path)
		}
	}
	if len(seen) < 5 {
		t.Errorf("it sees %q: where does it get its disks from?", seen)
	}
	for _, path := range []string{"/x", filepath.Join(mine, "x"), filepath.Join(mine, "to", "x")} {
		if f, err := os.Create(path); err == nil {
			t.Errorf("it can make %s (%v)", path, f.Close())
		}
	}
}

// seesNoNetwork checks that the hosts' data ports are unreachable.
func seesNoNetwork(t *testing.T, hosts []Host) {
	for _, h := range hosts {
		c, err := net.DialTimeout("tcp", h.DataAddr, time.Second)
		if err == nil {
			err = c.Close()
		}
		if !errors.Is(err, unix.ENETUNREACH) {
			t.Errorf("%s of %s: %v", h.DataAddr, h.Name, err)
		}
	}
}

// opensItsDisks checks that only the VM's own socket and exports are reachable.
func opensItsDisks(t *testing.T, ctx context.Context, host string) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	door := filepath.Join(host, "vm", vmName, "to", "nbd.sock")
	names, err := client.List(ctx, nbd.UnixURI("", door), nil)
	slices.Sort(names)
	if err != nil || !slices.Equal(names, []string{"d1", "d2"}) {
		t.Errorf("its socket offers %q, %v", names, err)
	}
	for export, want := range map[string]bool{"d1": true, "d2": true, "secret": false, "d1@x": false, "": false} {
		e, err := client.Info(ctx, nbd.UnixURI(export, door), nil)
		if (err == nil) != want {
			t.Errorf("export %q on its socket: %+v, %v", export, e, err)
		}
	}
	for _, path := range []string{"nbd.sock", "vm/other/to/nbd.sock", "vm/other/qmp.sock", "vm/other/monitor.sock", "vm/" + vmName + "/monitor.sock"} {
		if _, err := client.List(ctx, nbd.UnixURI("", filepath.Join(host, path)), nil); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("the socket %s: %v", path, err)
		}
	}
}
