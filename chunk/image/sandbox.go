// This file sandboxes qemu-img and qemu-nbd with Landlock and resource limits.

package image

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// systemPaths hold programs and libraries, and no secrets.
var systemPaths = []string{"/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/opt", "/nix/store", "/gnu/store", "/etc/ld.so.cache", "/etc/ld.so.preload", "/dev/null", "/dev/urandom"}

// processLimits are what a program may use before it fails or is killed.
type processLimits struct{ memoryBytes, cpuSeconds uint64 }

// apply limits a process that has just started. It leaves no core file, which would hold the disk's data.
func (l processLimits) apply(pid int) error {
	for resource, value := range map[int]uint64{unix.RLIMIT_DATA: l.memoryBytes, unix.RLIMIT_CPU: l.cpuSeconds, unix.RLIMIT_CORE: 0} {
		var old unix.Rlimit
		err := unix.Prlimit(pid, resource, nil, &old)
		if value = min(value, old.Cur); err == nil {
			err = unix.Prlimit(pid, resource, &unix.Rlimit{Cur: value, Max: value}, nil)
		}
		if err != nil && err != unix.ESRCH {
			return os.NewSyscallError("prlimit", err)
		}
	}
	_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("1000"), 0) // only helps: it is killed before a daemon
	return nil
}

// startConfined starts a program that can read only systemPaths and the paths in read, write no file,
// and make no TCP connections. Landlock enforces this for any user. On a kernel without Landlock
// (before 5.13) the program runs unrestricted. It is killed if this process dies.
func startConfined(cmd *exec.Cmd, read []string, limits processLimits) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	done := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked, so the confined thread exits with this goroutine
		err := confine(append(read, systemPaths...), []string{"/dev/null"})
		if err == nil {
			err = cmd.Start()
		}
		if err != nil {
			done <- err
			return
		}
		pid := cmd.Process.Pid
		done <- nil
		for unix.Waitid(unix.P_PID, pid, &unix.Siginfo{}, unix.WEXITED|unix.WNOWAIT, nil) == unix.EINTR { // the end of this thread would kill it
		}
	}()
	if err := <-done; err != nil {
		return err
	}
	if err := limits.apply(cmd.Process.Pid); err != nil {
		return errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	return nil
}

// confine restricts the calling thread and the processes that it starts.
func confine(read, write []string) (err error) {
	const reading, writing = unix.LANDLOCK_ACCESS_FS_READ_FILE, unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE
	version, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return nil
	}
	rules := unix.LandlockRulesetAttr{Handled_access_fs: writing}
	if version >= 4 {
		rules.Handled_access_net = unix.LANDLOCK_ACCESS_NET_CONNECT_TCP | unix.LANDLOCK_ACCESS_NET_BIND_TCP
	}
	set, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&rules)), unsafe.Sizeof(rules), 0)
	if errno != 0 {
		return os.NewSyscallError("landlock", errno)
	}
	defer func() { err = errors.Join(err, unix.Close(int(set))) }()
	allow := func(paths []string, access uint64) error {
		for _, p := range paths {
			fd, err := unix.Open(p, unix.O_PATH|unix.O_CLOEXEC, 0)
			if err != nil {
				continue // a missing path needs no rule
			}
			rule := unix.LandlockPathBeneathAttr{Allowed_access: access, Parent_fd: int32(fd)}
			_, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, set, unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0)
			if err := unix.Close(fd); err != nil {
				return err
			}
			if errno != 0 {
				return os.NewSyscallError("landlock", errno)
			}
		}
		return nil
	}
	if err := errors.Join(allow(read, reading), allow(write, writing)); err != nil {
		return err
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return err
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, set, 0, 0); errno != 0 {
		return os.NewSyscallError("landlock", errno)
	}
	return nil
}
