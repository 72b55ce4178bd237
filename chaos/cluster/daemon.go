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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

// Timeouts for starting and stopping a daemon. They only catch hangs.
const (
	readyMaxWait = 2 * time.Minute
	dumpTimeout  = 5 * time.Second // for the goroutine dump of a daemon that did not stop
)

// A Daemon is `cairn KIND run --config FILE`. Cluster.Add fills in the defaults in parentheses. Changes to
// the fields take effect at the next start. Start and Stop must not run concurrently with each other.
type Daemon struct {
	Name    string   // such as "host-1"; that host's fencing agent is "host-1-guard". With Config.SickDisks, it must be the host's configured name.
	Program string   // the cairn binary (Config.Bin)
	Kind    string   // "meta", "host" or "guard" (the first word of Name)
	Config  string   // the configuration file, as the daemon sees it (NAME.toml in the cluster's directory)
	Log     string   // the file to which its output is appended (log/NAME.log there)
	Env     []string // its environment, to which Config.Env is added (that of this process)
	Wrapper []string // a command prefix that executes the rest without forking, such as nsenter
	Via     Starter  // starts it on a thread in other namespaces; may be nil

	// SystemDir is the directory that a fault of the system disk hits. It must be on the file system of the
	// cluster's directory, and hold no store (the configured dir).
	SystemDir   string
	StopTimeout time.Duration // (30 seconds)

	upArgs  []string // not nil: it is `cairn up` with these arguments
	moreEnv []string
	cluster *Cluster                // nil unless it was added to one
	run     string                  // the directory of its pid file and boot ID; "" if it has none
	process atomic.Pointer[Process] // nil before Start and after Stop
}

// Start starts the daemon without waiting until it is ready. The daemon dies with this process.
func (d *Daemon) Start() error {
	if d.Running() {
		return fmt.Errorf("%s is already running", d.Name)
	}
	if err := errors.Join(d.checkName(), os.MkdirAll(filepath.Dir(d.Log), 0o700)); err != nil {
		return err
	}
	if d.cluster != nil {
		if err := d.cluster.equip(d); err != nil {
			return err
		}
	}
	p, err := StartDaemon(d.command(), d.Log, d.Via)
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", d.Name, err)
	}
	if d.process.Store(p); d.run == "" {
		return nil
	}
	return errors.Join(os.MkdirAll(d.run, 0o700), os.WriteFile(d.file("pid"), fmt.Append(nil, p.Pid()), 0o600))
}

// checkName refuses a host that the faults of its disks would silently miss, because they find it by its name.
func (d *Daemon) checkName() error {
	if d.cluster == nil || d.cluster.disks.File == "" || d.Kind != fault.KindHost {
		return nil
	}
	configured := struct{ Name string }{d.Name}
	_, _ = toml.DecodeFile(d.Config, &configured) // the daemon reports a bad file, and may see it in another namespace
	if configured.Name != d.Name || !isOf(d.Name, d.Kind) {
		return status.Errorf(status.Invalid, "faults of disks would miss %s, which %s calls %s: use one name of the form host-N for both", d.Name, d.Config, configured.Name)
	}
	return nil
}

func (d *Daemon) command() *exec.Cmd {
	args, orphaned := []string{d.Kind, "run", "--config", d.Config}, syscall.SIGKILL
	if d.upArgs != nil {
		args, orphaned = d.upArgs, syscall.SIGTERM // it then stops its nodes
	}
	line := slices.Concat(d.Wrapper, []string{d.Program}, args)
	if machine := d.nodeFile("machine"); exists(machine) {
		if other, err := os.ReadFile(d.nodeFile("build")); err == nil {
			line[len(d.Wrapper)] = string(other)
		}
		line = append([]string{"sh", machine}, line...)
	} else if boot := d.nodeFile("boot"); exists(boot) {
		line = append([]string{"unshare", "--mount", "sh", "-c", bindBootID, boot}, line...)
	}
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env = d.Env
	cmd.Env = append(cmd.Environ(), d.moreEnv...)
	// In its own process group it misses Ctrl-C, so the caller can shut down in order.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: orphaned, Setpgid: true}
	return cmd
}

// node returns the daemon's name or, for a fencing agent, that of its host.
func (d *Daemon) node() string { return strings.TrimSuffix(d.Name, "-guard") }

// file returns the daemon's "pid" or "hold" file, which is where `cairn up` would have it.
func (d *Daemon) file(kind string) string { return filepath.Join(d.run, d.Name+"."+kind) }

// nodeFile returns a file that a fencing agent shares with its host, or "" outside a cluster.
func (d *Daemon) nodeFile(kind string) string {
	if d.run == "" {
		return ""
	}
	return filepath.Join(d.run, d.node()+"."+kind)
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// WaitReady waits up to two minutes for the daemon's ready line. An error ends with the log's tail.
func (d *Daemon) WaitReady(ctx context.Context) error {
	p := d.Process()
	if p == nil {
		return fmt.Errorf("%s was not started", d.Name)
	}
	if err := p.WaitReady(ctx, readyMaxWait); err != nil {
		return fmt.Errorf("%s: %w\n%s", d.Name, err, machines.Tails(d.Log))
	}
	if d.cluster != nil && d.cluster.hub != nil {
		return lendKeys()
	}
	return nil
}

// Started reports whether the daemon was started and not stopped since. It may have exited.
func (d *Daemon) Started() bool { return d.Process() != nil }

// Running reports whether the daemon has a live process.
func (d *Daemon) Running() bool { return d.Started() && !d.Exited() }

// Exited reports whether the daemon has ended although Stop was not called.
func (d *Daemon) Exited() bool { return hasExited(d.Process()) }

func hasExited(p *Process) bool {
	if p == nil {
		return false
	}
	select {
	case <-p.Exited():
		return true
	default:
		return false
	}
}

// Process returns the process of a started daemon, or nil.
func (d *Daemon) Process() *Process { return d.process.Load() }

// Signal sends a signal to the daemon, if it is running.
func (d *Daemon) Signal(sig syscall.Signal) error {
	if p := d.Process(); p != nil {
		return p.Signal(sig)
	}
	return nil
}

// Stop ends the daemon with a signal, also if it is paused, and waits until it has exited. Unless
// the signal is SIGKILL, an exit status other than 0 is an error. After StopTimeout, the daemon
// dumps its goroutines to its log and is killed, and the error is a Timeout.
func (d *Daemon) Stop(sig syscall.Signal) error {
	p, timeout := d.process.Swap(nil), cmp.Or(d.StopTimeout, stopMaxWait)
	if p == nil {
		return nil
	}
	if err := errors.Join(p.Signal(sig), p.Signal(syscall.SIGCONT)); err != nil {
		return err
	}
	if d.run != "" {
		defer os.Remove(d.file("pid")) // faults recognize one that is stale
	}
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

// Daemons are started and stopped together.
type Daemons []*Daemon

// Start starts the daemons that are not Started, and then waits until all are ready, so they may depend
// on each other. The caller stops them, also after an error.
func (daemons Daemons) Start(ctx context.Context) error {
	for _, d := range daemons {
		if d.Started() {
			continue
		}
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
		if p := d.Process(); hasExited(p) {
			exits += fmt.Sprintf("%s has exited: %v\n", d.Name, cmp.Or(p.Wait(), errors.New("exit status 0")))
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
