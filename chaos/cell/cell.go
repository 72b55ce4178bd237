// Package cell runs this program again in a cell: namespaces of its own for processes,
// mounts and networks.
//
// Duty: whatever a run starts, mounts or does to a network is gone with the run, also
// when that is killed: the kernel sees to it. Layer: F5. Files outlive a cell; Scratch
// finds those of earlier ones.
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

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// stage says in the environment how far the way into a cell is.
const stage = "CAIRN_CELL"

// The stages: the first process of a cell, which collects what others leave, and the
// program itself.
const (
	first  = "first"
	inside = "inside"
)

// Inside reports whether this process is in a cell.
func Inside() bool { return os.Getenv(stage) == inside }

// Enter makes sure that this program runs in a cell. Inside one it returns true, and the
// program goes on. Elsewhere it runs the program again in a cell, with the same arguments,
// and returns false with that one's exit status: there is nothing left to do. When ctx
// ends, the other one is asked to end too.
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

func again(ctx context.Context) (code int, err error) {
	cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), stage+"="+first)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWPID | unix.CLONE_NEWNS | unix.CLONE_NEWNET | unix.CLONE_NEWIPC,
		Pdeathsig:  syscall.SIGKILL, // of the first process: no other survives it
		Setpgid:    true,            // Ctrl-C reaches us alone
	}
	if os.Geteuid() != 0 {
		cmd.SysProcAttr.Cloneflags |= unix.CLONE_NEWUSER
		cmd.SysProcAttr.UidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getuid(), Size: 1}}
		cmd.SysProcAttr.GidMappings = []syscall.SysProcIDMap{{ContainerID: 0, HostID: os.Getgid(), Size: 1}}
	}
	thread, err := linux.NewThread(cmd.Start) // Pdeathsig is sent when the starting thread ends
	if err != nil {
		return 0, status.Errorf(status.Permission, "this machine makes no namespaces for you: %w; run it as root", err)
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

// askToEnd asks until the process has ended. Once is not enough: the first process of a cell
// loses a signal that comes before it has begun to pass signals on.
func askToEnd(p *os.Process) {
	for p.Signal(syscall.SIGTERM) == nil {
		time.Sleep(200 * time.Millisecond)
	}
}

// begin prepares the cell, starts the program in it, and collects every process that has
// lost its parent until the program ends.
func begin() (int, error) {
	runtime.LockOSThread() // the program dies with the thread that starts it
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return 0, fmt.Errorf("no mounts of its own for the cell: %w", err)
	}
	if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
		return 0, fmt.Errorf("no /proc for the cell: %w", err)
	}
	if err := unix.Mount("run", "/run", "tmpfs", unix.MS_NOSUID|unix.MS_NODEV, "mode=755"); err != nil { // where daemons have their sockets
		return 0, fmt.Errorf("no /run for the cell: %w", err)
	}
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.LinkSetUp(lo)
	}
	if err != nil {
		return 0, fmt.Errorf("no network for the cell: %w", err)
	}
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	if err := os.Setenv(stage, inside); err != nil {
		return 0, err
	}
	p, err := os.StartProcess("/proc/self/exe", os.Args, &os.ProcAttr{Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}})
	if err != nil {
		return 0, fmt.Errorf("this program does not start in a cell: %w", err)
	}
	go func() {
		for s := range signals {
			_ = syscall.Kill(p.Pid, s.(syscall.Signal)) // it may have ended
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
