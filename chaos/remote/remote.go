// Package remote breaks a cluster that runs on other machines.
//
// Duty: the consent of each machine, the agent that does one fault there and undoes it, and
// the fault.Breaker that starts such agents by a command like ssh. Layer: F5. It opens no
// port, starts no cluster, and never touches a disk.
//
// An agent is started for each request, and lives as long as its fault. It undoes the fault
// when its time is over, when its standard input ends, or when the consent is withdrawn. So
// neither a run that is killed nor a lost network leaves a machine broken.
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
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/together"
)

const (
	answerWait = time.Minute      // for an agent to start and do its fault
	holdMost   = 10 * time.Minute // of a process that nobody releases
)

// Config says how machines are reached.
type Config struct {
	// Via runs a command on a machine, as ssh does: the machine's name and the command's
	// words follow it. These words never need quotes.
	Via      []string
	Machines []string // with a host or a metadata node
	Spines   []string // that pass their packets on
}

// Cluster is the nodes on those machines. Their own supervisors start what dies.
type Cluster struct {
	cfg   Config
	dir   string
	nodes []Node
	ports []int // of all nodes

	doors   []net.Listener
	closing context.Context
	close   context.CancelFunc
	tunnels sync.WaitGroup

	mu    sync.Mutex
	holds map[string]*agent // guarded by mu
}

// Reach finds the nodes of the machines, all of which must have given their consent. The
// NBD socket of each host appears in dir, as HOST/nbd.sock, until Close.
func Reach(ctx context.Context, cfg Config, dir string) (*Cluster, error) {
	c := &Cluster{cfg: cfg, dir: dir, holds: map[string]*agent{}}
	for _, m := range slices.Concat(cfg.Machines, cfg.Spines) {
		if err := c.meet(ctx, m); err != nil {
			return nil, err
		}
	}
	hosts := c.Names(fault.KindHost)
	if len(hosts) == 0 {
		return nil, status.Errorf(status.Invalid, "no host runs on %s: name a machine with one", strings.Join(cfg.Machines, ", "))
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

// meet asks a machine what runs on it.
func (c *Cluster) meet(ctx context.Context, machine string) error {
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
		return status.Errorf(status.Invalid, "no host or metadata node runs on %s: start them, or leave it out", machine)
	}
	for _, n := range a.said.Nodes {
		n.machine = machine
		for _, o := range c.nodes {
			if o.Cluster != n.Cluster {
				return status.Errorf(status.Invalid, "%s on %s and %s on %s are of different clusters: a run breaks one", o.Name, o.machine, n.Name, machine)
			}
			if o.Name == n.Name {
				return status.Errorf(status.Invalid, "a node on %s and one on %s are both called %s: a fault could not tell them apart", o.machine, machine, n.Name)
			}
		}
		c.nodes, c.ports = append(c.nodes, n), append(c.ports, n.Ports...)
	}
	return nil
}

// Command is how cairn's command line is run on the cluster: on the machine of its first node.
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

// Can refuses a rule that is not done to other machines.
func Can(r fault.Rule) error {
	_, ofNetwork := packetRules[r.Do]
	switch {
	case r.Do == fault.Cut && r.How != "" && r.How != "in" && r.How != "out":
	case ofNetwork && r.Target != fault.All:
		return nil
	case strings.HasPrefix(r.Target, fault.KindSpine):
		return status.Errorf(status.Unsupported, "%q: only packets of a spine break: use cut, drop, throttle, narrow or reset", r)
	case r.Do == fault.Kill, r.Do == fault.Pause:
		return nil
	case r.Target != fault.All && slices.Contains([]fault.Verb{fault.Hold, fault.Restart, fault.Steal, fault.Move}, r.Do):
		return nil
	}
	return status.Errorf(status.Unsupported, "%q needs a cluster of the run's own: on other machines, use kill, pause, hold, restart, cut, drop, throttle, narrow, reset, steal or move", r)
}

// Kill ends a node's process with SIGKILL, and returns when it is gone.
func (c *Cluster) Kill(name string) error { return c.do(name, request{Do: fault.Kill}) }

// Pause stops a node's process, and returns when it goes on, d later.
func (c *Cluster) Pause(name string, d time.Duration) error {
	return c.do(name, request{Do: fault.Pause, For: d})
}

// Hold keeps a node that dies from serving again: each process that follows is stopped.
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

// Break does the other faults that Can allows, but for steal and move, which are commands.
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

// do returns when the fault is over.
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
		return nil, status.Errorf(status.NotFound, "%s runs on none of the machines that were named", name)
	}
	r.Node = c.nodes[i]
	return c.start(ctx, r.Node.machine, r)
}

// agent is one that has begun its work.
type agent struct {
	machine string
	cmd     *exec.Cmd
	in      io.WriteCloser
	out     *bufio.Reader
	errs    strings.Builder
	said    answer
}

// start returns once the agent has done what it was asked, or has refused.
func (c *Cluster) start(ctx context.Context, machine string, r request) (*agent, error) {
	a := &agent{machine: machine}
	a.cmd = exec.Command(c.cfg.Via[0], slices.Concat(c.cfg.Via[1:], []string{machine, "cairn", "chaos", "agent"})...)
	a.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C reaches the run alone, which ends it in order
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
		return nil, status.Errorf(status.Invalid, "%s cannot be reached by %q: %w", machine, strings.Join(c.cfg.Via, " "), err)
	}
	a.out = bufio.NewReader(out)
	ctx, cancel := context.WithTimeout(ctx, answerWait)
	defer cancel()
	defer context.AfterFunc(ctx, func() { _ = a.cmd.Process.Signal(syscall.SIGTERM) })() // it may have ended
	if err = json.NewEncoder(a.in).Encode(r); err == nil {
		err = readLine(a.out, &a.said)
	}
	switch {
	case err != nil:
		_ = a.end() // what it has said is the reason
		return nil, status.Errorf(status.Internal, "`cairn chaos agent` gives no answer on %s (%v): %s", machine, err, strings.TrimSpace(a.errs.String()))
	case a.said.Err != "":
		return nil, errors.Join(status.New(a.said.Kind, machine+": "+a.said.Err), a.end())
	}
	return a, nil
}

// end has the agent undo its fault now.
func (a *agent) end() error { return errors.Join(a.in.Close(), a.wait()) }

func (a *agent) wait() error {
	if err := a.cmd.Wait(); err != nil && !errors.Is(err, exec.ErrWaitDelay) {
		return fmt.Errorf("the agent on %s has failed (%w): %s", a.machine, err, strings.TrimSpace(a.errs.String()))
	}
	return nil
}

// open leads a socket here to the NBD socket of a host: an agent for each connection.
func (c *Cluster) open(host Node) error {
	if err := os.MkdirAll(filepath.Join(c.dir, host.Name), 0o700); err != nil {
		return err
	}
	l, err := net.Listen("unix", filepath.Join(c.dir, host.Name, "nbd.sock"))
	if err != nil {
		return fmt.Errorf("no socket for the volumes of %s: %w", host.Name, err)
	}
	c.doors = append(c.doors, l)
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

// tunnel passes bytes on until either end is gone. Whatever fails is a lost connection to
// the client.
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
	for _, l := range c.doors {
		err = errors.Join(err, l.Close())
	}
	c.tunnels.Wait()
	return err
}
