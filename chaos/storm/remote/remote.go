// Package remote injects faults into a cluster that runs on other machines.
//
// It provides each machine's consent, the agent that applies and undoes one fault on a machine, and
// a fault.Breaker that starts agents through a command such as ssh. It opens no port, starts no
// cluster and never touches a disk.
//
// An agent is started for each request and lives as long as its fault. It undoes the fault when its
// time is up, when its standard input ends, or when the consent is withdrawn. Neither a killed run
// nor a network failure can therefore leave a machine broken.
package remote

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	answerWait = time.Minute      // for an agent to start and inject its fault
	holdMost   = 10 * time.Minute // limit for a hold that is never released
)

// Config describes how to reach the machines.
type Config struct {
	// Via is a command such as ssh that runs a command on a machine. The machine's name and the
	// command's words are appended to it; they never need quoting.
	Via      []string
	Machines []string // machines with a host or a metadata node
	Spines   []string // machines that forward their packets
}

// Cluster is the set of nodes on the machines. Their own supervisors restart processes that die.
type Cluster struct {
	cfg   Config
	dir   string
	nodes []Node
	ports []int // of all nodes

	listeners []net.Listener
	closing   context.Context
	close     context.CancelFunc
	tunnels   sync.WaitGroup

	mu    sync.Mutex
	holds map[string]*agent // guarded by mu
}

// Reach discovers the nodes on the machines, all of which must have given their consent. Until
// Close, each host's NBD socket is available locally as dir/HOST/nbd.sock.
func Reach(ctx context.Context, cfg Config, dir string) (*Cluster, error) {
	c := &Cluster{cfg: cfg, dir: dir, holds: map[string]*agent{}}
	for _, m := range slices.Concat(cfg.Machines, cfg.Spines) {
		if err := c.discover(ctx, m); err != nil {
			return nil, err
		}
	}
	hosts := c.Names(fault.KindHost)
	if len(hosts) == 0 {
		return nil, status.Errorf(status.Invalid, "no host runs on %s: name a machine that runs one", strings.Join(cfg.Machines, ", "))
	}
	c.closing, c.close = context.WithCancel(context.Background())
	for _, n := range c.nodes {
		if n.Kind != fault.KindHost {
			continue
		}
		if err := c.open(n); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// discover adds the nodes that run on a machine.
func (c *Cluster) discover(ctx context.Context, machine string) error {
	a, err := c.start(ctx, machine, request{Do: list})
	if err != nil {
		return err
	}
	if err := a.end(); err != nil {
		return err
	}
	if slices.Contains(c.cfg.Spines, machine) {
		c.nodes = append(c.nodes, Node{Kind: fault.KindSpine, Name: machine, machine: machine})
		return nil
	}
	if len(a.said.Nodes) == 0 {
		return status.Errorf(status.Invalid, "no host or metadata node runs on %s: start them, or omit the machine", machine)
	}
	for _, n := range a.said.Nodes {
		n.machine = machine
		for _, o := range c.nodes {
			if o.Cluster != n.Cluster {
				return status.Errorf(status.Invalid, "%s on %s and %s on %s belong to different clusters: a run tests only one", o.Name, o.machine, n.Name, machine)
			}
			if o.Name == n.Name {
				return status.Errorf(status.Invalid, "the nodes on %s and %s are both named %s: faults need unique names", o.machine, machine, n.Name)
			}
		}
		c.nodes, c.ports = append(c.nodes, n), append(c.ports, n.Ports...)
	}
	return nil
}

// Command returns the command prefix that runs cairn on the machine of the cluster's first node.
func (c *Cluster) Command() []string {
	return slices.Concat(c.cfg.Via, []string{c.nodes[0].machine, "cairn"})
}

// Names lists the nodes of a kind, in the order of their machines.
func (c *Cluster) Names(kind string) (out []string) {
	for _, n := range c.nodes {
		if n.Kind == kind {
			out = append(out, n.Name)
		}
	}
	return out
}

// Can returns an error if a rule is not supported on remote machines.
func Can(r fault.Rule) error {
	_, ofNetwork := packetRules[r.Do]
	switch {
	case r.Do == fault.Cut && r.How != "" && r.How != "in" && r.How != "out":
	case ofNetwork:
		return nil
	case strings.HasPrefix(r.Target, fault.KindSpine):
		return status.Errorf(status.Unsupported, "%q: a spine takes only network faults: use cut, drop, throttle, narrow or reset", r)
	case slices.Contains([]fault.Verb{fault.Kill, fault.Pause, fault.Hold, fault.Restart, fault.Steal, fault.Move}, r.Do):
		return nil
	}
	return status.Errorf(status.Unsupported, "%q needs a cluster that the run starts itself: on other machines, use kill, pause, hold, restart, "+
		"cut, drop, throttle, narrow, reset, steal or move", r)
}

// Kill sends SIGKILL to a node's process and returns when it is gone.
func (c *Cluster) Kill(name string) error { return c.do(name, request{Do: fault.Kill}) }

// Pause stops a node's process and returns after it is resumed, d later.
func (c *Cluster) Pause(name string, d time.Duration) error {
	return c.do(name, request{Do: fault.Pause, For: d})
}

// Hold keeps a node from serving again after it dies, by stopping each new process.
func (c *Cluster) Hold(name string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.holds[name] != nil {
		return nil
	}
	a, err := c.ask(context.Background(), name, request{Do: fault.Hold, For: holdMost})
	if err == nil {
		c.holds[name] = a
	}
	return err
}

// Release ends a Hold.
func (c *Cluster) Release(name string) error {
	c.mu.Lock()
	a := c.holds[name]
	delete(c.holds, name)
	c.mu.Unlock()
	if a == nil {
		return nil
	}
	return a.end()
}

// Break injects the remaining faults that Can allows, except steal and move, which are cairn
// commands.
func (c *Cluster) Break(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	r := request{Do: a.Do, For: a.For, How: a.How, Ports: c.ports}
	switch {
	case name == fault.All:
		all := slices.Concat(c.Names(fault.KindHost), c.Names(fault.KindMeta))
		return nil, together.Do(all, func(name string) error { return c.do(name, r) })
	case a.For == 0:
		return nil, c.do(name, r)
	}
	lasting, err := c.ask(context.WithoutCancel(ctx), name, r)
	if err != nil {
		return nil, err
	}
	return lasting.end, nil
}

// do injects a fault and returns when it is over.
func (c *Cluster) do(name string, r request) error {
	a, err := c.ask(context.Background(), name, r)
	if err != nil {
		return err
	}
	return a.wait()
}

// ask starts an agent on the machine of a node.
func (c *Cluster) ask(ctx context.Context, name string, r request) (*agent, error) {
	i := slices.IndexFunc(c.nodes, func(n Node) bool { return n.Name == name })
	if i < 0 {
		return nil, status.Errorf(status.NotFound, "%s does not run on any of the given machines", name)
	}
	r.Node = c.nodes[i]
	return c.start(ctx, r.Node.machine, r)
}

// agent is a running remote agent.
type agent struct {
	machine string
	cmd     *exec.Cmd
	in      io.WriteCloser
	out     *bufio.Reader
	errs    strings.Builder
	said    answer
}

// start starts an agent and returns once it has performed or refused the request.
func (c *Cluster) start(ctx context.Context, machine string, r request) (*agent, error) {
	a := &agent{machine: machine}
	a.cmd = exec.Command(c.cfg.Via[0], slices.Concat(c.cfg.Via[1:], []string{machine, "cairn", "chaos", "agent"})...)
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C reaches only the run, which stops the agent cleanly
	a.cmd.Stderr, a.cmd.WaitDelay = &a.errs, time.Second    // an ssh that shares its connection leaves stderr open
	var err error
	if a.in, err = a.cmd.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := a.cmd.StdoutPipe()
	if err == nil {
		err = a.cmd.Start()
	}
	if err != nil {
		return nil, status.Errorf(status.Invalid, "cannot reach %s with %q: %w", machine, strings.Join(c.cfg.Via, " "), err)
	}
	a.out = bufio.NewReader(out)
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = a.cmd.Process.Signal(syscall.SIGTERM) })() // it may have exited
	if err = json.NewEncoder(a.in).Encode(r); err == nil {
		err = readLine(a.out, &a.said)
	}
	switch {
	case err != nil:
		_ = a.end() // its stderr explains the failure
		return nil, status.Errorf(status.Internal, "`cairn chaos agent` did not respond on %s (%v): %s", machine, err, strings.TrimSpace(a.errs.String()))
	case a.said.Err != "":
		return nil, errors.Join(status.New(a.said.Kind, machine+": "+a.said.Err), a.end())
	}
	return a, nil
}

// end makes the agent undo its fault now.
func (a *agent) end() error { return errors.Join(a.in.Close(), a.wait()) }

func (a *agent) wait() error {
	if err := a.cmd.Wait(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("the agent on %s failed (%w): %s", a.machine, err, strings.TrimSpace(a.errs.String()))
	}
	return nil
}

// open forwards a local socket to a host's NBD socket, with one agent per connection.
func (c *Cluster) open(host Node) error {
	if err := os.MkdirAll(filepath.Join(c.dir, host.Name), 0o700); err != nil {
		return err
	}
	l, err := net.Listen("unix", filepath.Join(c.dir, host.Name, "nbd.sock"))
	if err != nil {
		return fmt.Errorf("cannot create the local NBD socket for %s: %w", host.Name, err)
	}
	c.listeners = append(c.listeners, l)
	c.tunnels.Go(func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return // closed
			}
			c.tunnels.Go(func() { c.tunnel(conn, host) })
		}
	})
	return nil
}

// tunnel relays data until either end closes. The client sees any failure as a lost connection.
func (c *Cluster) tunnel(conn net.Conn, host Node) {
	hangUp := func() { _ = conn.Close() }
	defer hangUp()
	defer context.AfterFunc(c.closing, hangUp)()
	a, err := c.start(c.closing, host.machine, request{Do: connect, Node: host})
	if err != nil {
		return
	}
	c.tunnels.Go(func() {
		_, _ = io.Copy(conn, a.out)
		hangUp()
	})
	_, _ = io.Copy(a.in, conn)
	_ = a.end()
}

// Close ends all connections to hosts.
func (c *Cluster) Close() (err error) {
	c.close()
	for _, l := range c.listeners {
		err = errors.Join(err, l.Close())
	}
	c.tunnels.Wait()
	return err
}
