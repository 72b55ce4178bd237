// Package cluster runs a real cairn cluster on the local machine, with one process for each
// metadata node and host. The chaos tests and the benchmarks are built on it.
//
// A [Cluster] starts, finds, kills, pauses, holds and stops these processes, runs cairn commands
// against them, and leaves nothing behind. It implements [fault.Breaker], with every fault
// of a script. It uses cairn only through its command line, and leaves the checking of results to
// chaos/check. [Play] runs a whole scenario with your own workload, and returns its verdict.
//
// [Start] leaves the nodes' configuration to `cairn up`. For your own configuration files, call [New], and
// [Cluster.Add] each [Daemon]. You can also add daemons to a running cluster. They have the same faults.
//
// [Cluster.Break] stops and starts a node as its fault requires. Methods such as [Cluster.HideDisk] and
// [Cluster.Readdress] make only the change, for tests that control the processes themselves.
//
// [Process] and [Poll] serve the rigs that also run daemons or servers of their own.
package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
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
	// Faults are those that the test will inject. Start and New check and prepare what they need.
	// NeedsIsolation tells whether that includes Isolate.
	Faults fault.Script
	Seed   uint64 // of the faults' random choices
	Other  string // the build to which the fault upgrade switches
	Disks  Disks  // of the hosts of `cairn up`; any of them needs Isolate
	// SickDisks allows faults of the stores' disks without Isolate, and power cuts as root.
	SickDisks bool

	// Verbatim gives `cairn up` only Args and the directory, so that its nodes share its process unless
	// Args says otherwise. Its output goes to DIR.out, and leaves the directory as cairn makes it.
	Verbatim  bool
	UpTimeout time.Duration // for `cairn up` to become ready (1 minute)

	Command []string // the prefix that runs a cairn command on the cluster (Bin, with --dir)
	Via     Starter  // starts the commands of Cairn; may be nil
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

// Cluster is a running cluster. Its methods may be called concurrently, except Up, Down, Abort and Close.
type Cluster struct {
	cfg Config
	own bool // Close removes the directory

	up *Daemon // `cairn up`; nil while the cluster is down

	hub   *hub.Hub // nil if the nodes share this process's network
	disks sick.Rules

	changing   sync.Map // node → the fault that is changing its files
	addrsUsed  atomic.Uint32
	holds      holds
	forgetting sync.Mutex // held while a metadata node loses data

	mu      sync.Mutex // guards the fields below
	added   Daemons
	system  map[string]*sick.SystemDisk // by node
	closers []func() error              // remove the disks that faults have mounted
}

// New returns a cluster without processes, which Up or added daemons then give it.
func New(cfg Config) (*Cluster, error) {
	if err := cfg.checkMachine(); err != nil {
		return nil, err
	}
	if cfg.NeedsIsolation() && !cell.Inside() {
		return nil, status.Errorf(status.Unsupported, "faults of networks, disks and power need private namespaces: call cluster.Isolate first, or use `cairn chaos run`")
	}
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
	cfg.Bin, cfg.Builds = bin, cfg.Builds || cfg.Other != ""
	c := &Cluster{cfg: cfg, own: cfg.Dir == "", system: map[string]*sick.SystemDisk{}}
	if c.own {
		// Keep it short: it holds Unix sockets, whose paths are limited to 107 bytes.
		if c.cfg.Dir, err = os.MkdirTemp("", "cairn-"); err != nil {
			return nil, fmt.Errorf("cannot create the cluster's directory: %w", err)
		}
	}
	isolated := cfg.NeedsIsolation() || len(cfg.Faults.Rules) > 0 && cell.Inside()
	if cfg.SickDisks || isolated {
		err = c.followDiskRules()
	}
	if isolated && err == nil {
		c.hub, err = hub.New([]string{hub.Self}, cfg.Seed)
	}
	if err != nil {
		return nil, errors.Join(err, c.removeDir())
	}
	return c, nil
}

// Start starts a new cluster, or restarts a stopped one, and returns when it is ready.
func Start(ctx context.Context, cfg Config) (*Cluster, error) {
	if err := cfg.Check(); err != nil {
		return nil, err
	}
	c, err := New(cfg)
	if err != nil {
		return nil, err
	}
	if err = c.Up(ctx); err == nil {
		err = c.setUpDisks(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Dir returns the cluster's directory.
func (c *Cluster) Dir() string { return c.cfg.Dir }

// Up runs `cairn up` on the directory and waits for its ready line. Start calls it, and it may be
// called again after Down.
func (c *Cluster) Up(ctx context.Context) error {
	if c.hub != nil {
		return c.upIsolated(ctx)
	}
	return c.runUp(ctx)
}

func (c *Cluster) runUp(ctx context.Context) error {
	// cairn writes its nodes' logs to the same directory and ignores other files there.
	up := &Daemon{Name: "`cairn up`", Program: c.cfg.Bin, Log: filepath.Join(c.Dir(), "log", "up.log"), moreEnv: c.cfg.Env, upArgs: []string{"up", "--dir", c.Dir()}}
	if c.cfg.Verbatim {
		up.Log = c.Dir() + ".out"
	} else {
		up.upArgs = append(up.upArgs, "--processes", "--hosts", strconv.Itoa(cmp.Or(c.cfg.Hosts, defaultNodes)))
	}
	if c.cfg.does(fault.SwapDisks) {
		up.upArgs = append(up.upArgs, "--stores", "2")
	}
	if up.upArgs = append(up.upArgs, c.cfg.Args...); c.cfg.Metas > 0 {
		up.upArgs = append(up.upArgs, "--meta-nodes", strconv.Itoa(c.cfg.Metas))
	}
	if err := up.Start(); err != nil {
		return err
	}
	if err := up.Process().WaitReady(ctx, cmp.Or(c.cfg.UpTimeout, startMaxWait)); err != nil {
		return errors.Join(fmt.Errorf("`cairn up`: %w\n%s", err, c.tail(up)), up.Process().Stop(stopMaxWait), c.sweep())
	}
	c.up = up
	return nil
}

// Down runs `cairn down` and waits until all processes of the cluster have exited. It kills any
// that remain and reports them as an error. Added daemons get SIGTERM first. Without `cairn up`, their
// guests remain.
func (c *Cluster) Down() error {
	added := c.stopAdded()
	if c.up == nil {
		return added
	}
	up := c.up.Process()
	ctx, cancel := context.WithTimeout(context.Background(), stopMaxWait)
	defer cancel()
	_, err := c.Cairn(ctx, "down")
	if err == nil {
		select {
		case <-up.Exited():
			if exit := up.Wait(); exit != nil {
				err = fmt.Errorf("`cairn up` failed: %w", exit)
			}
		case <-ctx.Done():
			err = fmt.Errorf("`cairn up` is still running %v after `cairn down`", stopMaxWait)
		}
	}
	if err != nil {
		err = fmt.Errorf("%w\n%s", err, c.Tail())
	}
	err = errors.Join(added, err, up.Stop(stopMaxWait), c.sweep())
	c.up = nil
	return err
}

// Abort kills the cluster's daemons and guests instead of shutting them down.
func (c *Cluster) Abort() error {
	all := c.Daemons("")
	if c.up != nil {
		all, c.up = append(all, c.up), nil
	}
	return errors.Join(all.Stop(syscall.SIGKILL), c.KillGuests(""))
}

// Close stops the cluster, and removes the directory unless Config named it.
func (c *Cluster) Close() error {
	err := c.Down()
	for _, unmount := range slices.Backward(c.closers) {
		err = errors.Join(err, unmount())
	}
	if c.hub != nil {
		err = errors.Join(err, c.hub.Close())
	}
	c.closers, c.hub = nil, nil
	clear(c.system)
	return errors.Join(err, c.removeDir())
}

func (c *Cluster) closeLater(unmount func() error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closers = append(c.closers, unmount)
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
	var found error
	err := Poll(context.Background(), pollEvery, stopMaxWait, "the cluster's processes are gone", func() (bool, error) {
		left, err := c.killAll(func(process) bool { return true })
		if found == nil && len(left) > 0 {
			found = fmt.Errorf("the cluster in %s left processes behind: %v", c.cfg.Dir, left)
		}
		return len(left) == 0, err
	})
	return errors.Join(found, err)
}

// killAll sends SIGKILL to the cluster's processes that match, and returns them.
func (c *Cluster) killAll(matches func(process) bool) ([]process, error) {
	all, err := c.processes()
	all = slices.DeleteFunc(all, func(p process) bool { return !matches(p) })
	for _, p := range all {
		if failed := kill(p.pid, syscall.SIGKILL); !errors.Is(failed, syscall.ESRCH) {
			err = errors.Join(err, failed)
		}
	}
	return all, err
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
func (c *Cluster) Tail() string { return c.tail(c.up) }

func (c *Cluster) tail(up *Daemon) (text string) {
	if added := c.Daemons(""); len(added) > 0 && up == nil {
		return added.Logs()
	}
	if up != nil && c.cfg.Verbatim {
		text = Daemons{up}.Logs()
	}
	return text + machines.TailsIn(filepath.Join(c.Dir(), "log"))
}

func kill(pid int, sig syscall.Signal) error {
	if err := syscall.Kill(pid, sig); err != nil {
		return fmt.Errorf("signal %v to process %d: %w", sig, pid, err)
	}
	return nil
}
