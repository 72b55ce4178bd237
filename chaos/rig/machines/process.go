// This file manages one child process. Package chaos/cluster releases these names, so they must not change.

package machines

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Process is a child process, which is reaped in the background.
type Process struct {
	cmd    *exec.Cmd
	ready  chan struct{} // closed at the ready line
	exited chan struct{} // closed on exit, after err is set
	err    error
}

// A Starter calls start, which starts a process, on a thread of its choice. The process inherits
// that thread's namespaces, and its Pdeathsig is tied to that thread.
type Starter func(start func() error) error

// StartProcess starts cmd. The caller must not call cmd.Wait.
func StartProcess(cmd *exec.Cmd) (*Process, error) {
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	p := &Process{cmd: cmd, exited: make(chan struct{})}
	go func() {
		p.err = cmd.Wait()
		close(p.exited)
	}()
	return p, nil
}

// StartDaemon starts a cairn daemon, appends its output to the file log, and watches for its ready
// line. If via is nil, a thread is reserved for the daemon's lifetime, because the kernel ties
// Pdeathsig to the starting thread.
func StartDaemon(cmd *exec.Cmd, log string, via Starter) (*Process, error) {
	f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	cmd.Stderr = f
	out, err := cmd.StdoutPipe()
	var thread *linux.Thread
	if err == nil && via != nil {
		err = via(cmd.Start)
	} else if err == nil {
		thread, err = linux.NewThread(cmd.Start)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	p := &Process{cmd: cmd, ready: make(chan struct{}), exited: make(chan struct{})}
	go func() {
		if thread != nil {
			defer release(thread)
		}
		scanned := p.scan(out, f)
		p.err = errors.Join(cmd.Wait(), scanned, f.Close())
		close(p.exited)
	}()
	return p, nil
}

// release gives a reserved thread back to the runtime. Ending it would send their Pdeathsig to the
// children that it started before it was reserved.
func release(thread *linux.Thread) {
	_ = thread.Do(func() error { runtime.UnlockOSThread(); return nil }) // never fails
	thread.Close()
}

// scan copies stdout to the log and detects the ready line.
func (p *Process) scan(stdout io.Reader, log io.Writer) error {
	s, seen := bufio.NewScanner(stdout), false
	for s.Scan() {
		if _, err := fmt.Fprintln(log, s.Text()); err != nil {
			return err
		}
		if !seen && strings.Contains(s.Text(), "ready") {
			seen = true
			close(p.ready)
		}
	}
	return s.Err()
}

// WaitReady waits for the ready line of a process from StartDaemon. It returns Unavailable if the
// process exits first, and Timeout after the given time.
func (p *Process) WaitReady(ctx context.Context, most time.Duration) error {
	select {
	case <-p.ready:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-p.exited:
		return status.Errorf(status.Unavailable, "exited before it was ready: %v", p.err)
	case <-time.After(most):
		return status.Errorf(status.Timeout, "not ready after %v", most)
	}
}

// Pid returns the process ID.
func (p *Process) Pid() int { return p.cmd.Process.Pid }

// Exited returns a channel that is closed when the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// Wait waits until the process has exited and returns its error.
func (p *Process) Wait() error {
	<-p.exited
	return p.err
}

// Signal sends a signal. It is not an error if the process has already exited.
func (p *Process) Signal(sig syscall.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %v to process %d: %w", sig, p.Pid(), err)
	}
	return nil
}

// Kill sends SIGKILL and returns when the process has exited.
func (p *Process) Kill() error {
	if err := p.Signal(syscall.SIGKILL); err != nil {
		return err
	}
	<-p.exited
	return nil
}

// Stop sends SIGTERM and returns when the process has exited. After the given time it kills the
// process and returns Timeout.
func (p *Process) Stop(most time.Duration) error {
	if err := p.Signal(syscall.SIGTERM); err != nil {
		return err
	}
	select {
	case <-p.exited:
		return nil
	case <-time.After(most):
	}
	if err := p.Kill(); err != nil {
		return err
	}
	return status.Errorf(status.Timeout, "process %d (%s) did not stop within %v of SIGTERM", p.Pid(), p.cmd.Path, most)
}

func (p *Process) hasExited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}
