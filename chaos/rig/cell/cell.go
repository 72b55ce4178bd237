// Package cell re-executes the program in a cell: private PID, mount, network and IPC namespaces.
//
// The kernel then removes every process, mount and network change of a run when the run ends, even
// if it is killed. Files outlive a cell; [Scratch] cleans up those of earlier runs.
//
// The benchmarks use [Isolate], which gives them only the network and mount namespaces.
package cell

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// stage is the environment variable that tracks the steps of entering a cell.
const stage = "CAIRN_CELL"

// The stages are the cell's init process, which reaps orphans, and the program itself.
const (
	first  = "first"
	inside = "inside"
)

// Inside reports whether this process is in a cell.
func Inside() bool { return os.Getenv(stage) == inside }

// Enter ensures that the program runs in a cell. Inside a cell it returns true, and the caller
// continues. Otherwise it re-executes the program in a cell with the same arguments, and returns
// false with the exit status; the caller should then exit. When ctx ends, the child gets SIGTERM.
func Enter(ctx context.Context) (in bool, code int, err error) {
	switch os.Getenv(stage) {
	case inside:
		return true, 0, nil
	case first:
		code, err = begin()
		return false, code, err
	}
	code, err = again(ctx)
	return false, code, err
}

// self returns a command that runs this program with the same arguments and standard streams, and
// one more environment variable.
func self(variable string) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), variable)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	return cmd
}

// setUpNamespaces makes the mounts of a new mount namespace private, and brings up loopback in a
// new network namespace.
func setUpNamespaces() error {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return fmt.Errorf("cannot make the mounts private: %w", err)
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return fmt.Errorf("cannot bring up loopback in the namespace: %w", err)
	}
	return nil
}

// again runs the program in a new cell and returns its exit status.
func again(ctx context.Context) (code int, err error) {
	cmd := self(stage + "=" + first)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWIPC,
		Pdeathsig:  syscall.SIGKILL, // killing the init process kills the whole cell
		Setpgid:    true,            // Ctrl-C reaches only this process
	}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	thread, err := linux.NewThread(cmd.Start) // Pdeathsig is sent when the starting thread ends
	if err != nil {
		return 0, status.Errorf(status.Permission, "cannot create namespaces: %w; run it as root", err)
	}
	defer thread.Close()
	stop := context.AfterFunc(ctx, func() { askToEnd(cmd.Process) })
	defer stop()
	err = cmd.Wait()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		return exit.ExitCode(), nil
	}
	return 0, err
}

// askToEnd sends SIGTERM until the process has exited. One signal is not enough, because the cell's
// init process loses signals that arrive before it has installed its handler.
func askToEnd(p *os.Process) {
	for p.Signal(syscall.SIGTERM) == nil {
		time.Sleep(200 * time.Millisecond)
	}
}

// begin is the cell's init process. It sets up the cell, starts the program, and reaps orphans
// until the program exits.
func begin() (int, error) {
	runtime.LockOSThread() // the program dies with the thread that starts it
	if err := setUpNamespaces(); err != nil {
		return 0, err
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return 0, fmt.Errorf("cannot mount /proc in the cell: %w", err)
	}
	if err := unix.Mount("run", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil { // daemons keep their sockets there
		return 0, fmt.Errorf("cannot mount /run in the cell: %w", err)
	}
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if err := os.Setenv(stage, inside); err != nil {
		return 0, err
	}
	p, err := os.StartProcess("/proc/self/exe", os.Args, &os.ProcAttr{Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}})
	if err != nil {
		return 0, fmt.Errorf("cannot start the program in the cell: %w", err)
	}
	go func() {
		for s := range signals {
			_ = syscall.Kill(p.Pid, s.(syscall.Signal)) // it may have exited
		}
	}()
	for {
		var ws syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &ws, 0, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			return 0, fmt.Errorf("wait for the program in the cell: %w", err)
		case pid == p.Pid && ws.Signaled():
			return 128 + int(ws.Signal()), nil
		case pid == p.Pid && ws.Exited():
			return ws.ExitStatus(), nil
		}
	}
}
