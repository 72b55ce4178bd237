// This file implements `cairn up --processes`: one supervised process for each node.

package local

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/internal/together"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	stableAfter = 500 * time.Millisecond // a child that ran at least this long is restarted immediately
	readyWait   = 30 * time.Second
	startTries  = 5 // after this many failed starts, the cluster stops waiting for a child
	stopWait    = 30 * time.Second
	endWait     = 5 * time.Second // for a process that has died, as the end of its output shows
)

// restartBackoff delays the restart of a child that ran for less than stableAfter. The delay grows only
// while the child keeps failing before it is ready.
var restartBackoff = retry.Backoff{First: 100 * time.Millisecond, Max: 5 * time.Second}

// supervisor runs one process per node, and restarts a process that exits unless run/NAME.hold
// exists.
type supervisor struct {
	metas  []*child
	hosts  []*child
	guards []*child // one fencing agent for each host; their readiness is not awaited
}

// child is one supervised process.
type child struct {
	name   string
	args   []string
	l      *Cluster
	ctx    context.Context // when it ends, the process is not restarted
	leave  context.CancelFunc
	ready  chan struct{} // closed when it is ready for the first time
	once   sync.Once
	giveUp sync.Once     // closes broken
	done   chan struct{} // closed when it has stopped permanently
	broken chan struct{} // closed after startTries exits before it was ready
	killed bool          // it had to be killed; set before done is closed

	// listen opens the socket that the process inherits, or is nil. The socket stays open across
	// restarts, so clients wait in its backlog.
	listen func() (net.Listener, error)
	socket net.Listener // open unless the process is on hold
}

func superviseCluster(ctx context.Context, l *Cluster) (runner, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("cannot find the cairn binary to start the daemons: %w", err)
	}
	s := &supervisor{}
	start := func(name, kind, path string, listen func() (net.Listener, error)) *child {
		c := &child{name: name, args: []string{exe, kind, "run", "--config", path}, l: l, ready: make(chan struct{}), broken: make(chan struct{}), done: make(chan struct{}), listen: listen}
		c.ctx, c.leave = context.WithCancel(context.Background()) // cancelled by stop, in the right order
		go c.supervise()
		return c
	}
	add := func(name, kind string, cfg any, listen func() (net.Listener, error)) (*child, error) {
		path := l.path(name, "config.toml")
		if err := os.MkdirAll(l.path(name), 0o755); err != nil {
			return nil, err
		}
		if err := config.Write(path, cfg); err != nil {
			return nil, err
		}
		return start(name, kind, path, listen), nil
	}
	if err := l.guardPorts(); err != nil {
		return nil, err
	}
	for i, m := range l.Meta {
		c, err := add(m.ID, "meta", l.metaConfig(i), nil)
		if err != nil {
			return nil, errors.Join(err, s.stop())
		}
		s.metas = append(s.metas, c)
	}
	for i, h := range l.Hosts {
		cfg := l.hostConfig(i)
		cfg.Guard, cfg.Bridges = h.Guard, l.bridges
		c, err := add(h.Name, "host", cfg, cfg.ListenNBD)
		if err != nil {
			return nil, errors.Join(err, s.stop())
		}
		s.hosts = append(s.hosts, c)
		s.guards = append(s.guards, start(h.Name+"-guard", "guard", l.path(h.Name, "config.toml"), nil))
	}
	if err := s.await(ctx, l); err != nil {
		return nil, errors.Join(err, s.stop())
	}
	return s, nil
}

// await waits until ctx ends, or every process is ready or has failed repeatedly. Failed processes are left out
// if the rest forms a usable cluster. Slow ones are awaited only while the cluster is unusable
// without them.
func (s *supervisor) await(ctx context.Context, l *Cluster) error {
	all := slices.Concat(s.metas, s.hosts)
	for {
		round, cancel := context.WithTimeout(ctx, readyWait)
		for _, c := range all {
			select {
			case <-c.ready:
			case <-c.broken:
			case <-round.Done():
			}
		}
		cancel()
		if ctx.Err() != nil {
			return nil
		}
		var slow []string
		var broken []error
		for _, c := range all {
			switch {
			case isClosed(c.ready):
			case isClosed(c.broken):
				broken = append(broken, c.why())
			default:
				slow = append(slow, c.name)
			}
		}
		useful := l.enough(s.ready())
		if !useful && !l.enough(howMany(s.metas, (*child).mayServe), howMany(s.hosts, (*child).mayServe)) {
			return status.Errorf(status.Unavailable, "the cluster in %s cannot start: %w", l.dir, errors.Join(broken...))
		}
		if len(slow) > 0 {
			l.say("not ready after %v: %s; see the logs in %s", readyWait, strings.Join(slow, ", "), l.path("log"))
		}
		if useful {
			return nil
		}
	}
}

func (s *supervisor) ready() (metas, hosts int) {
	serves := func(c *child) bool { return isClosed(c.ready) }
	return howMany(s.metas, serves), howMany(s.hosts, serves)
}

func howMany(cs []*child, is func(*child) bool) (n int) {
	for _, c := range cs {
		if is(c) {
			n++
		}
	}
	return n
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func (c *child) mayServe() bool { return isClosed(c.ready) || !isClosed(c.broken) }

// why returns the error that the process logged at its last exit.
func (c *child) why() error {
	file := c.l.path("log", c.name+".log")
	b, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	const tail = 4 << 10
	said := "\n" + string(b[max(0, len(b)-tail):])
	const begins = "\ncairn: "
	i := strings.LastIndex(said, begins)
	if i < 0 {
		return fmt.Errorf("%s: see %s for the reason", c.name, file)
	}
	return fmt.Errorf("%s: %s", c.name, strings.TrimSpace(said[i+len(begins):]))
}

// failed never fires, because a process that exits is restarted.
func (s *supervisor) failed() <-chan error { return nil }

// stop stops the hosts first, so that they can flush and release their leases.
func (s *supervisor) stop() error {
	return errors.Join(together.Do(s.hosts, (*child).stop), together.Do(s.guards, (*child).stop), together.Do(s.metas, (*child).stop))
}

func isThere(file string) bool { _, err := os.Stat(file); return err == nil }

func (c *child) holdFile() string { return c.l.path("run", c.name+".hold") }

// stop stops the process permanently and waits for it. A process that does not exit in time is
// killed.
func (c *child) stop() error {
	c.leave()
	<-c.done
	if c.killed {
		return status.Errorf(status.Timeout, "%s did not stop within %v and was killed; no acknowledged write is lost, and the next start recovers", c.name, stopWait)
	}
	return nil
}

// supervise restarts the process until it is stopped.
func (c *child) supervise() {
	defer close(c.done)
	ctx, wait, vain := c.ctx, restartBackoff.First, 0 // vain counts the exits before it was ready
	if err := os.Remove(c.holdFile()); err != nil && !errors.Is(err, os.ErrNotExist) {
		c.l.say("%s: %v", c.name, err)
	}
	for ctx.Err() == nil {
		if _, err := os.Stat(c.holdFile()); err == nil {
			c.closeSocket() // a held node must look dead to clients
			linux.Sleep(ctx, restartBackoff.First/2)
			continue
		}
		began := time.Now()
		served, err := c.runOnce()
		var now time.Duration
		now, wait = restartWaits(wait, time.Since(began), served)
		if _, held := os.Stat(c.holdFile()); held != nil && ctx.Err() == nil {
			if vain++; served {
				vain = 0
			}
			switch {
			case vain < startTries:
				c.l.say("%s exited (%v) and was restarted", c.name, err)
			case vain == startTries:
				c.l.say("%v\n%s is retried every %v; the cluster continues without it.", c.why(), c.name, restartBackoff.Max)
				c.giveUp.Do(func() { close(c.broken) })
			}
			linux.Sleep(ctx, now)
		}
	}
	c.closeSocket()
}

// restartWaits returns the delay before a child that ran for lived is restarted, and the base of
// the next delay. There is no backoff for a child that became ready: if something keeps killing it,
// its clients must not wait longer each time.
func restartWaits(wait, lived time.Duration, served bool) (now, next time.Duration) {
	switch {
	case lived > stableAfter:
		wait = 0
	case served:
		wait = min(wait, restartBackoff.First)
	}
	return wait, restartBackoff.Next(wait)
}

// openSocket opens the socket that the process inherits, unless it is open, and returns its file
// and environment.
func (c *child) openSocket() (*os.File, []string, error) {
	if c.listen == nil {
		return nil, nil, nil
	}
	if c.socket == nil {
		l, err := c.listen()
		if err != nil {
			return nil, nil, err
		}
		c.socket = l
	}
	return nbdserver.Bequeath(c.socket, config.NbdSocketName)
}

func (c *child) closeSocket() {
	if c.socket == nil {
		return
	}
	if err := c.socket.Close(); err != nil {
		c.l.say("%s: cannot close its socket: %v", c.name, err)
	}
	c.socket = nil
}

// runOnce runs the process until it exits, and reports whether it became ready.
func (c *child) runOnce() (served bool, err error) {
	logf, err := os.OpenFile(c.l.path("log", c.name+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		return false, err
	}
	defer func() { err = errors.Join(err, logf.Close()) }()
	args := c.args
	if via := c.l.path("run", c.name+".via"); isThere(via) {
		args = append([]string{via}, args...)
	}
	cmd := exec.CommandContext(c.ctx, args[0], args[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = stopWait // then it is killed
	cmd.Stderr = logf
	given, env, err := c.openSocket()
	if err != nil {
		return false, err
	}
	if given != nil {
		cmd.ExtraFiles, cmd.Env = []*os.File{given}, append(os.Environ(), env...)
		defer func() { err = errors.Join(err, given.Close()) }()
	}
	// Ctrl-C reaches only this process, which stops the children in order. If this process is
	// killed, so are they.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		return false, err
	}
	thread, err := linux.NewThread(cmd.Start) // Pdeathsig is sent when the starting thread ends
	if err != nil {
		return false, err
	}
	defer thread.Close()
	pid := pidFile(c.l.dir, c.name)
	if err := os.WriteFile(pid, []byte(strconv.Itoa(cmd.Process.Pid)+"\n"), 0o600); err != nil {
		return false, errors.Join(err, cmd.Process.Kill(), cmd.Wait())
	}
	served = c.watchReady(out)
	ended := make(chan error, 1)
	go func() { ended <- cmd.Wait() }()
	select {
	case err = <-ended:
		ws, ok := cmd.ProcessState.Sys().(syscall.WaitStatus)
		c.killed = c.ctx.Err() != nil && ok && ws.Signal() == syscall.SIGKILL
	case <-time.After(endWait):
		err = errors.New("the kernel cannot end it, perhaps because a disk hangs")
	}
	return served, errors.Join(err, os.Remove(pid))
}

// watchReady reads a daemon's output to the end, so that the daemon never blocks on it, and reports
// whether it printed the "ready" line.
func (c *child) watchReady(out io.Reader) (served bool) {
	sc := bufio.NewScanner(out)
	for sc.Scan() {
		if sc.Text() == "ready" {
			served = true
			c.once.Do(func() {
				if isClosed(c.broken) {
					c.l.say("%s is now ready", c.name)
				}
				close(c.ready)
			})
		}
	}
	return served
}
