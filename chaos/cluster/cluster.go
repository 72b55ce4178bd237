// Package cluster runs a real cairn cluster on the local machine, with one process for each
// metadata node and host. The chaos tests and the benchmarks are built on it.
//
// A [Cluster] starts, finds, kills, pauses, holds and stops these processes, runs cairn commands
// against them, and leaves nothing behind. It implements [fault.Breaker], with every fault
// of a script. It uses cairn only through its command line, and leaves the checking of results to
// chaos/check. [Play] runs a whole scenario with your own workload, and returns its verdict.
//
// [Process] and [Poll] serve the rigs that also run daemons or servers of their own.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/cell"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/proto/status"
)

// Config describes the cluster to run. Zero fields get the defaults in parentheses.
type Config struct {
	Bin   string   // the cairn binary ($CAIRN_BIN)
	Dir   string   // the cluster's directory (a temporary one, which Close removes)
	Hosts int      // number of hosts (3)
	Args  []string // extra arguments for `cairn up`
	Env   []string // extra environment variables for the cluster's processes
	// Builds allows nodes to run builds other than Bin.
	Builds bool

	Metas int // number of metadata nodes (3)
	// Faults are those that the test will inject. Start checks and prepares what they need: all but
	// the faults of processes need Isolate.
	Faults fault.Script
	Seed   uint64 // of the faults' random choices
	Other  string // the build to which the fault upgrade switches
	Disks  Disks  // any of them needs Isolate
}

// Disks describes the disks of all stores.
type Disks struct {
	Used      bool // they start full of old data
	NoDiscard bool // they keep discarded data
}

const defaultNodes = 3

// Timeouts for starting and stopping. They only catch hangs.
const (
	startMaxWait  = 60 * time.Second
	stopMaxWait   = 30 * time.Second
	repairMaxWait = 3 * time.Minute
	pollEvery     = 25 * time.Millisecond
)

// Cluster is a running cluster. Its methods may be called concurrently, except Up, Down and Close.
type Cluster struct {
	cfg Config
	own bool // Close removes the directory

	up *Process // nil while the cluster is down

	hub    *hub.Hub // nil if only processes can fail
	disks  sick.Rules
	system map[string]*sick.SystemDisk // by node; nil if none can fail

	command []string // the command prefix of an externally started cluster; see Reach
	via     Starter  // starts its commands; nil: any thread
}

// Start starts a new cluster, or restarts a stopped one, and returns when it is ready.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	cfg.Bin = cmp.Or(cfg.Bin, os.Getenv("CAIRN_BIN"))
	if cfg.Bin == "" {
		return nil, errors.New("no cairn binary is configured: set Config.Bin or CAIRN_BIN")
	}
	// Use the path that /proc shows, because node processes are identified by it.
	bin, err := filepath.EvalSymlinks(cfg.Bin)
	if err == nil {
		bin, err = filepath.Abs(bin)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot find the cairn binary: %w; `make build` builds bin/cairn", err)
	}
	cfg.Bin = bin
	cfg.Hosts, cfg.Builds = cmp.Or(cfg.Hosts, defaultNodes), cfg.Builds || cfg.Other != ""
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	if cfg.NeedsIsolation() && !cell.Inside() {
		return nil, status.Errorf(status.Unsupported, "faults of networks, disks and power need private namespaces: call cluster.Isolate first, or use `cairn chaos run`")
	}
	c := &Cluster{cfg: cfg, own: cfg.Dir == ""}
	if c.own {
		// Keep it short: it holds Unix sockets, whose paths are limited to 107 bytes.
		if c.cfg.Dir, err = os.MkdirTemp("", "cairn-"); err != nil {
			return nil, fmt.Errorf("cannot create the cluster's directory: %w", err)
		}
	}
	up := c.Up
	if cfg.NeedsIsolation() || len(cfg.Faults.Rules) > 0 && cell.Inside() {
		up = c.upIsolated
	}
	if err := up(ctx); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Dir returns the cluster's directory.
func (c *Cluster) Dir() string { return c.cfg.Dir }

// Up runs `cairn up` on the directory and waits for its ready line. Start calls it, and it may be
// called again after Down.
func (c *Cluster) Up(ctx context.Context) error {
	args := append([]string{"up", "--processes", "--dir", c.cfg.Dir, "--hosts", strconv.Itoa(c.cfg.Hosts)}, c.cfg.Args...)
	if c.cfg.Metas > 0 {
		args = append(args, "--meta-nodes", strconv.Itoa(c.cfg.Metas))
	}
	// cairn writes its nodes' logs to the same directory and ignores other files there.
	if err := os.MkdirAll(filepath.Join(c.cfg.Dir, "log"), 0o700); err != nil {
		return fmt.Errorf("cannot create the cluster's log directory: %w", err)
	}
	cmd := exec.Command(c.cfg.Bin, args...)
	cmd.Env = append(os.Environ(), c.cfg.Env...)
	// `cairn up` exits when this process does. It gets a separate process group, so that Ctrl-C
	// reaches only this process, which then shuts the cluster down cleanly.
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGTERM, Setpgid: true}
	up, err := StartDaemon(cmd, filepath.Join(c.cfg.Dir, "log", "up.log"), nil)
	if err != nil {
		return fmt.Errorf("cannot start `cairn up`: %w", err)
	}
	if err := up.WaitReady(ctx, startMaxWait); err != nil {
		return errors.Join(fmt.Errorf("`cairn up`: %w\n%s", err, c.Tail()), up.Stop(stopMaxWait), c.sweep())
	}
	c.up = up
	return nil
}

// Down runs `cairn down` and waits until all processes of the cluster have exited. It kills any
// that remain and reports them as an error.
func (c *Cluster) Down() error {
	if c.up == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), stopMaxWait)
	defer cancel()
	_, err := c.Cairn(ctx, "down")
	if err == nil {
		select {
		case <-c.up.Exited():
			if exit := c.up.Wait(); exit != nil {
				err = fmt.Errorf("`cairn up` failed: %w", exit)
			}
		case <-ctx.Done():
			err = fmt.Errorf("`cairn up` is still running %v after `cairn down`", stopMaxWait)
		}
	}
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, c.Tail())
	}
	err = errors.Join(err, c.up.Stop(stopMaxWait), c.sweep())
	c.up = nil
	return err
}

// Close stops the cluster, and removes the directory if Start created it.
func (c *Cluster) Close() error {
	err := c.Down()
	for _, d := range c.system {
		err = errors.Join(err, d.Close())
	}
	if c.hub != nil {
		err = errors.Join(err, c.hub.Close())
	}
	c.system, c.hub = nil, nil
	return errors.Join(err, c.removeDir())
}

func (c *Cluster) removeDir() error {
	if !c.own {
		return nil
	}
	if err := os.RemoveAll(c.cfg.Dir); err != nil {
		return fmt.Errorf("cannot remove the cluster's directory: %w", err)
	}
	return nil
}

// sweep kills the cluster's remaining processes. Finding any is an error.
func (c *Cluster) sweep() error {
	var errs []error
	for round := 0; ; round++ {
		left, err := c.processes()
		if err != nil {
			return err
		}
		if len(left) == 0 {
			return errors.Join(errs...)
		}
		if round == 0 {
			errs = append(errs, fmt.Errorf("the cluster in %s left processes behind: %v", c.cfg.Dir, left))
		}
		for _, p := range left {
			if err := kill(p.pid, syscall.SIGKILL); err != nil && !errors.Is(err, syscall.ESRCH) {
				return errors.Join(append(errs, err)...)
			}
		}
		time.Sleep(pollEvery)
	}
}

// process is a running process of this cluster.
type process struct {
	pid  int
	args string
}

func (p process) String() string { return fmt.Sprintf("%d (%s)", p.pid, p.args) }

// processes lists the processes in /proc that have the cluster's directory in their arguments,
// including guests.
func (c *Cluster) processes() ([]process, error) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil, fmt.Errorf("cannot list processes: %w", err)
	}
	var out []process
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil || pid == os.Getpid() {
			continue
		}
		if args := arguments(pid); hasPath(args, c.cfg.Dir) {
			out = append(out, process{pid, args})
		}
	}
	return out, nil
}

// arguments returns a process's command line, or "" if it has exited or is a zombie.
func arguments(pid int) string {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		return ""
	}
	return strings.TrimSpace(strings.ReplaceAll(string(b), "\x00", " "))
}

// hasPath reports whether dir, or a path below it, is among the arguments.
func hasPath(args, dir string) bool {
	for at := 0; ; {
		i := strings.Index(args[at:], dir)
		if i < 0 {
			return false
		}
		at += i + len(dir)
		if at == len(args) || strings.ContainsRune("/ ,", rune(args[at])) {
			return true
		}
	}
}

// Tail returns the end of every log of the cluster, for failure messages.
func (c *Cluster) Tail() string {
	return machines.TailsIn(filepath.Join(c.cfg.Dir, "log"))
}

func kill(pid int, sig syscall.Signal) error {
	if err := syscall.Kill(pid, sig); err != nil {
		return fmt.Errorf("signal %v to process %d: %w", sig, pid, err)
	}
	return nil
}
