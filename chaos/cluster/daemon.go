// This file starts and stops one cairn daemon, or several together.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

// Timeouts for starting and stopping a daemon. They only catch hangs.
const (
	readyMaxWait = 2 * time.Minute
	dumpTimeout  = 5 * time.Second // for the goroutine dump of a daemon that did not stop
)

// A Daemon is `cairn KIND run --config FILE`. Changes to its fields take effect at the next start.
// Start and Stop must not run concurrently with other methods.
type Daemon struct {
	Name    string   // for messages
	Program string   // the cairn binary
	Kind    string   // "meta", "host" or "guard"
	Config  string   // the configuration file, as the daemon sees it
	Log     string   // the file to which its output is appended
	Env     []string // its whole environment; nil: that of this process
	Wrapper []string // a command prefix that executes the rest without forking, such as nsenter
	Via     Starter  // starts it on a thread in other namespaces; may be nil

	StopTimeout time.Duration // (30 seconds)

	process *Process // nil before Start and after Stop
}

// Start starts the daemon without waiting until it is ready. The daemon dies with this process.
func (d *Daemon) Start() error {
	if d.Running() {
		return fmt.Errorf("%s is already running", d.Name)
	}
	if err := os.MkdirAll(filepath.Dir(d.Log), 0o700); err != nil {
		return err
	}
	line := slices.Concat(d.Wrapper, []string{d.Program, d.Kind, "run", "--config", d.Config})
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env = d.Env
	// In its own process group it misses Ctrl-C, so the caller can shut down in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setpgid: true}
	p, err := StartDaemon(cmd, d.Log, d.Via)
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", d.Name, err)
	}
	d.process = p
	return nil
}

// WaitReady waits up to two minutes for the daemon's ready line. An error ends with the log's tail.
func (d *Daemon) WaitReady(ctx context.Context) error {
	if !d.Started() {
		return fmt.Errorf("%s was not started", d.Name)
	}
	if err := d.process.WaitReady(ctx, readyMaxWait); err != nil {
		return fmt.Errorf("%s: %w\n%s", d.Name, err, machines.Tails(d.Log))
	}
	return nil
}

// Started reports whether the daemon was started and not stopped since. It may have exited.
func (d *Daemon) Started() bool { return d.process != nil }

// Running reports whether the daemon has a live process.
func (d *Daemon) Running() bool { return d.Started() && !d.Exited() }

// Exited reports whether the daemon has ended although Stop was not called.
func (d *Daemon) Exited() bool {
	if !d.Started() {
		return false
	}
	select {
	case <-d.process.Exited():
		return true
	default:
		return false
	}
}

// Process returns the process of a started daemon, or nil.
func (d *Daemon) Process() *Process { return d.process }

// Signal sends a signal to the daemon, if it is running.
func (d *Daemon) Signal(sig syscall.Signal) error {
	if !d.Started() {
		return nil
	}
	return d.process.Signal(sig)
}

// Stop ends the daemon with a signal, also if it is paused, and waits until it has exited. Unless
// the signal is SIGKILL, an exit status other than 0 is an error. After StopTimeout, the daemon
// dumps its goroutines to its log and is killed, and the error is a Timeout.
func (d *Daemon) Stop(sig syscall.Signal) error {
	p, timeout := d.process, cmp.Or(d.StopTimeout, stopMaxWait)
	if p == nil {
		return nil
	}
	if err := errors.Join(p.Signal(sig), p.Signal(syscall.SIGCONT)); err != nil {
		return err
	}
	d.process = nil
	if !exitsWithin(p, timeout) {
		err := p.Signal(syscall.SIGQUIT)
		exitsWithin(p, dumpTimeout)
		return errors.Join(status.Errorf(status.Timeout, "%s did not stop in %v and was killed; see the goroutine dump at the end of %s",
			d.Name, timeout, d.Log), err, p.Kill())
	}
	if err := p.Wait(); err != nil && sig != syscall.SIGKILL {
		return fmt.Errorf("%s did not exit cleanly: %w\n%s", d.Name, err, machines.Tails(d.Log))
	}
	return nil
}

// Restart stops the daemon with a signal, starts it, and waits until it is ready.
func (d *Daemon) Restart(ctx context.Context, sig syscall.Signal) error {
	if err := d.Stop(sig); err != nil {
		return err
	}
	return Daemons{d}.Start(ctx)
}

// Daemons are started and stopped together.
type Daemons []*Daemon

// Start starts all daemons, and then waits until they are ready, so they may depend on each other.
// The caller stops them, also after an error.
func (daemons Daemons) Start(ctx context.Context) error {
	for _, d := range daemons {
		if err := d.Start(); err != nil {
			return err
		}
	}
	for _, d := range daemons {
		if err := d.WaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// Stop stops daemons concurrently, as [Daemon.Stop] does.
func (daemons Daemons) Stop(sig syscall.Signal) error {
	return together.Do(daemons, func(d *Daemon) error { return d.Stop(sig) })
}

// Logs names the daemons that have exited by themselves, and returns the end of all their logs.
func (daemons Daemons) Logs() string {
	var exits string
	var files []string
	for _, d := range daemons {
		if d.Exited() {
			exits += fmt.Sprintf("%s has exited: %v\n", d.Name, cmp.Or(d.process.Wait(), errors.New("exit status 0")))
		}
		if !slices.Contains(files, d.Log) {
			files = append(files, d.Log)
		}
	}
	return exits + machines.Tails(files...)
}

// LastLines returns the last n lines of the daemon's log.
func (d *Daemon) LastLines(n int) string {
	text, err := os.ReadFile(d.Log)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

func exitsWithin(p *Process, timeout time.Duration) bool {
	select {
	case <-p.Exited():
		return true
	case <-time.After(timeout):
		return false
	}
}
